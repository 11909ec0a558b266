"""Cases for signing keys in all three APIs."""

from bodies import PLAINTEXT, Body, variants
from recording import Recording
from server import cluster_node


def signatures(recording: Recording) -> None:
    client = recording.serve(cluster_node())
    client.kes("PUT /v1/key/create-signing/signer", {"type": "ecdsa-p256"})
    client.kes("GET /v1/key/describe/signer")
    for body in variants({"message": PLAINTEXT}, version=1, hash_algorithm="sha2-384"):
        signature = client.kes("PUT /v1/key/sign/signer", body).get("signature")
        client.kes("PUT /v1/key/verify/signer", body | {"signature": signature, "version": 1})

    client.vault("GET /v1/transit/keys/signer")
    client.vault("GET /v1/transit/export/public-key/signer")
    for body in variants({"input": PLAINTEXT}, marshaling_algorithm="jws", hash_algorithm="sha2-384"):
        signature = client.vault("PUT /v1/transit/sign/signer", body).get("data", "signature")
        client.vault("PUT /v1/transit/verify/signer", body | {"signature": signature})

    client.aws("CreateKey", {"KeySpec": "ECC_NIST_P256", "KeyUsage": "SIGN_VERIFY"})
    client.aws("GetPublicKey", {"KeyId": "signer"})
    message: Body = {"KeyId": "signer", "Message": PLAINTEXT, "SigningAlgorithm": "ECDSA_SHA_256"}
    client.aws("Verify", message | {"Signature": client.aws("Sign", message).get("Signature")})
