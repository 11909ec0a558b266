# mypy: disable-error-code="import-not-found,import-untyped"
"""Signs with every type of key through hvac and boto3, and verifies the signatures with `cryptography`.

Also moves the large RSA keys from the OpenBao whose address is the argument.
"""
import os
import subprocess
import sys
from base64 import b64decode, b64encode
from typing import Any

import boto3
import hvac
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

MESSAGE = b"a message"
INPUT = b64encode(MESSAGE).decode()
KEY_SPECS = [
    "ECC_NIST_P256", "ECC_NIST_P384", "ECC_NIST_P521", "ECC_SECG_P256K1", "ECC_NIST_EDWARDS25519",
    "RSA_2048", "RSA_3072", "RSA_4096", "ML_DSA_44", "ML_DSA_65", "ML_DSA_87",
]

kms = boto3.client("kms", endpoint_url=os.environ["AWS_ENDPOINT_URL"], region_name=os.environ["AWS_REGION"])
vault = hvac.Client(url=os.environ["VAULT_ADDR"], token=os.environ["VAULT_TOKEN"], verify=os.environ["VAULT_CACERT"])


def verify(key: Any, signature: bytes, bits: str, salt_length: Any) -> None:  # noqa: ANN401 (types of `cryptography`)
    """Raises an exception for a wrong signature. A `salt_length` of None stands for PKCS #1 v1.5."""
    algorithm = getattr(hashes, f"SHA{bits}")()
    if isinstance(key, rsa.RSAPublicKey):
        scheme = padding.PKCS1v15() if salt_length is None else padding.PSS(padding.MGF1(algorithm), salt_length)
        key.verify(signature, MESSAGE, scheme, algorithm)
    elif isinstance(key, ec.EllipticCurvePublicKey):
        key.verify(signature, MESSAGE, ec.ECDSA(algorithm))
    else:
        key.verify(signature, MESSAGE)


def check_aws(name: str) -> None:
    described = kms.get_public_key(KeyId=name)
    key = serialization.load_der_public_key(described["PublicKey"])
    assert described["SigningAlgorithms"], described
    for algorithm in described["SigningAlgorithms"]:
        bits, inputs = algorithm[-3:], {"RAW": MESSAGE}
        if algorithm.startswith(("ECDSA", "RSA")):
            inputs["DIGEST"] = hashes.Hash.hash(getattr(hashes, f"SHA{bits}")(), MESSAGE)
        for kind, message in inputs.items():
            request = {"KeyId": name, "Message": message, "MessageType": kind, "SigningAlgorithm": algorithm}
            signature = kms.sign(**request)["Signature"]
            verify(key, signature, bits, padding.PSS.DIGEST_LENGTH if "PSS" in algorithm else None)
            assert kms.verify(**request, Signature=signature)["SignatureValid"]


def check_transit(name: str) -> None:
    exported = vault.adapter.get(f"/v1/transit/export/public-key/{name}", params={"format": "pem"})
    key = serialization.load_pem_public_key(exported["data"]["keys"]["1"].encode())
    for bits in ("256", "384", "512"):
        for scheme, salt_length in (("pss", padding.PSS.MAX_LENGTH), ("pkcs1v15", None)):
            request = {"hash_input": INPUT, "hash_algorithm": f"sha2-{bits}", "signature_algorithm": scheme}
            signature = vault.secrets.transit.sign_data(name, **request)["data"]["signature"]
            verify(key, b64decode(signature.removeprefix("vault:v1:")), bits, salt_length)
            assert vault.secrets.transit.verify_signed_data(name, **request, signature=signature)["data"]["valid"]


def check_move(address: str) -> None:
    source = hvac.Client(url=address, token="root", timeout=120)
    source.sys.enable_secrets_engine("transit")
    for name in ("rsa-3072", "rsa-4096"):
        source.secrets.transit.create_key(name, key_type=name)
        command = ["kes", "key", "import-vault", "--from", address, "--make-exportable", "--allow-sign-only", name]
        subprocess.run(command, env={**os.environ, "VAULT_TOKEN": "root"}, check=True)
        for signer, verifier in ((source, vault), (vault, source)):
            signature = signer.secrets.transit.sign_data(name, hash_input=INPUT)["data"]["signature"]
            assert verifier.secrets.transit.verify_signed_data(name, hash_input=INPUT, signature=signature)["data"]["valid"]


for spec in KEY_SPECS:
    key_id = kms.create_key(KeySpec=spec, KeyUsage="SIGN_VERIFY")["KeyMetadata"]["KeyId"]
    check_aws(key_id)
    check_transit(key_id)
    print(f"{spec}: verified")
check_move(sys.argv[1])
