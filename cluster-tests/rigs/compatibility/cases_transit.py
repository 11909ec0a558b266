"""Cases for the Vault transit API."""

import json
from pathlib import Path

from bodies import CONTEXT, NONCE, PLAINTEXT, Body, variants
from client import Client


def system(client: Client) -> None:
    for path in ("health", "health?standbyok=true", "seal-status", "init", "leader", "mounts"):
        client.vault(f"GET /v1/sys/{path}")
    client.vault("HEAD /v1/sys/health")


def tokens(client: Client) -> None:
    api_key = client.api_keys["user"]
    for body in variants({"role_id": client.identities["user"], "secret_id": api_key}):
        client.vault("PUT /v1/auth/approle/login", body)
    for body in variants({}, name="role"):
        client.vault("PUT /v1/auth/cert/login", body, headers={})
    for body in variants({}, increment=("1h", 3600)):
        client.vault("PUT /v1/auth/token/renew-self", body)
    for body in variants(
        {}, ttl=("1h", 3600, "0s"), lease="1h", explicit_max_ttl="2h", num_uses=0, policies=[], renewable=True, display_name="x"
    ):
        client.vault("PUT /v1/auth/token/create", body)
    child = client.vault("POST /v1/auth/token/create").get("auth", "client_token")
    logins: dict[str, dict[str, str]] = {
        "a certificate": {},
        "a token": {"X-Vault-Token": api_key},
        "a bearer token": {"Authorization": f"Bearer {api_key}"},
        "a child token": {"X-Vault-Token": child},
        "a blank token": {"X-Vault-Token": ""},
    }
    for name, headers in logins.items():
        client.vault("GET /v1/auth/token/lookup-self", note=f" with {name}", headers=headers)


def restore(client: Client) -> None:
    key = json.loads((Path(__file__).resolve().parents[3] / "cluster-tests/data/transit-backups.json").read_text())[0]
    client.vault("PUT /v1/transit/restore/restored", {"backup": key["backup"]})
    client.vault("PUT /v1/transit/decrypt/restored", key["items"][0])


def keys(client: Client) -> None:
    settings: Body = {
        "auto_rotate_period": ("24h", "90m", 86400, 0, "0", ""),
        "exportable": (False, "false"),
        "allow_plaintext_backup": False,
        "deletion_allowed": (True, "true", False),
    }
    kinds = ("aes256-gcm96", "chacha20-poly1305", "xchacha20-poly1305", "")
    for number, body in enumerate(variants({}, type=kinds, derived=(False, True), convergent_encryption=False, key_size=0, **settings)):
        client.vault(f"PUT /v1/transit/keys/created-{number}", body)
    for number, body in enumerate(variants({}, min_decryption_version=(0, 1), min_encryption_version=(0, 1), **settings)):
        client.vault(f"POST /v1/transit/keys/configured-{number}")
        client.vault(f"PUT /v1/transit/keys/configured-{number}/config", body)
    for name in ("plain", "with.dots"):
        client.vault(f"POST /v1/transit/keys/{name}")
        client.vault(f"POST /v1/transit/keys/{name}", note=" that exists")
        for body in variants({}):
            client.vault(f"PUT /v1/transit/keys/{name}/rotate", body)
        client.vault(f"GET /v1/transit/keys/{name}")
        client.vault(f"POST /v1/transit/keys/{name}/config", {"deletion_allowed": True}, " without a User-Agent", headers={})
        client.vault(f"DELETE /v1/transit/keys/{name}")
    client.vault("LIST /v1/transit/keys")
    client.vault("GET /v1/transit/keys/?list=true&after=configured-1&limit=2")


def encryption(client: Client) -> None:
    client.vault("POST /v1/transit/keys/transit")
    common: Body = {"nonce": (NONCE, ""), "key_version": (0, 1, "1"), "batch_input": (), "partial_failure_response_code": 200}
    bound: Body = {"context": CONTEXT, "associated_data": CONTEXT}
    for body in variants({"plaintext": PLAINTEXT}, plaintext="", type="aes256-gcm96", convergent_encryption=False, **bound, **common):
        client.vault("PUT /v1/transit/encrypt/transit", body)
    for body in variants({}, bits=(128, 256, 512, "256"), **bound, **common):
        client.vault("PUT /v1/transit/datakey/plaintext/transit", body)
        client.vault("PUT /v1/transit/datakey/wrapped/transit", body)
    ciphertext = client.vault("POST /v1/transit/encrypt/transit", {"plaintext": PLAINTEXT}).get("data", "ciphertext")
    for body in variants({"ciphertext": ciphertext}, context="", associated_data="", plaintext=PLAINTEXT, **common):
        client.vault("PUT /v1/transit/decrypt/transit", body)
        client.vault("PUT /v1/transit/rewrap/transit", body)

    inputs = [("encrypt", "plaintext", PLAINTEXT), ("decrypt", "ciphertext", ciphertext), ("rewrap", "ciphertext", ciphertext)]
    for operation, field, value in inputs:
        route = f"PUT /v1/transit/{operation}/transit"
        for item in variants({field: value}, reference="first", context="", key_version=0):
            client.vault(route, {"batch_input": [item]})
        client.vault(route, {"batch_input": [{field: value}, {field: "?"}], "partial_failure_response_code": 207})


def digests(client: Client) -> None:
    client.vault("POST /v1/transit/keys/digests")
    for body in variants({"input": PLAINTEXT}, algorithm="sha2-256"):
        client.vault("PUT /v1/transit/hash", body)
        client.vault("PUT /v1/transit/hmac/digests", body)
        client.vault("PUT /v1/transit/verify/digests", body | {"hmac": f"vault:v1:{PLAINTEXT}"})
    for body in variants({}, bytes=16, format="hex"):
        client.vault("PUT /v1/transit/random", body)
