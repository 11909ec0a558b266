# mypy: ignore-errors
"""Uses the transit engine through hvac."""
import base64
import hashlib
import os

import command
import hvac

client = hvac.Client(url=os.environ["VAULT_ADDR"], token=os.environ["VAULT_TOKEN"], verify=os.environ["VAULT_CACERT"])
transit = client.secrets.transit


def encrypt(key: str, plaintext: bytes) -> bytes:
    return transit.encrypt_data(key, plaintext=base64.b64encode(plaintext).decode())["data"]["ciphertext"].encode()


def decrypt(key: str, ciphertext: bytes) -> bytes:
    return base64.b64decode(transit.decrypt_data(key, ciphertext=ciphertext.decode())["data"]["plaintext"])


def log_in(key: str, jwts: bytes) -> bytes:
    """Logs in with one JWT for each of the two methods, and encrypts after each login."""
    for method, jwt in zip((client.auth.kubernetes.login, client.auth.jwt.jwt_login), jwts.decode().split(), strict=True):
        client.logout()
        method(role="rgw", jwt=jwt)
        assert client.auth.token.lookup_self()["data"]["display_name"].startswith("login:")
        ciphertext = encrypt(key, b"hi")
    return ciphertext


def tutorial(key: str, identity: bytes) -> bytes:
    """Logs in with an AppRole, then creates, uses, rotates and deletes a key."""
    client.logout()
    assert client.sys.is_initialized() and not client.sys.is_sealed()
    client.auth.approle.login(role_id=identity.decode().strip(), secret_id=os.environ["VAULT_TOKEN"])
    assert client.is_authenticated()
    assert "transit/" in client.sys.list_mounted_secrets_engines()["data"]

    transit.create_key(key, auto_rotate_period="720h")
    assert key in transit.list_keys()["data"]["keys"]
    data_key = transit.generate_data_key(key, key_type="plaintext")["data"]
    assert decrypt(key, data_key["ciphertext"].encode()) == base64.b64decode(data_key["plaintext"])

    texts = [b"one", b"two"]
    batch = [{"ciphertext": encrypt(key, text).decode()} for text in texts]
    transit.rotate_key(key)
    described = transit.read_key(key)["data"]
    assert (described["latest_version"], described["auto_rotate_period"]) == (2, 720 * 3600), described
    results = transit.rewrap_data(key, ciphertext="", batch_input=batch)["data"]["batch_results"]
    for text, result in zip(texts, results, strict=True):
        assert result["ciphertext"].startswith("vault:v2:"), result
        assert decrypt(key, result["ciphertext"].encode()) == text

    hmac = transit.generate_hmac(key, hash_input="aGk=")["data"]["hmac"]
    assert transit.verify_signed_data(key, hash_input="aGk=", hmac=hmac)["data"]["valid"]
    assert not transit.verify_signed_data(key, hash_input="aGo=", hmac=hmac)["data"]["valid"]
    assert transit.hash_data("aGk=", algorithm="sha2-384")["data"]["sum"] == hashlib.sha384(b"hi").hexdigest()
    assert len(transit.generate_random_bytes(n_bytes=5, output_format="hex")["data"]["random_bytes"]) == 10

    transit.update_key_configuration(key, deletion_allowed=True)
    transit.delete_key(key)
    assert client.read(f"transit/keys/{key}") is None
    return b""


command.run(encrypt, decrypt, log_in, tutorial)
