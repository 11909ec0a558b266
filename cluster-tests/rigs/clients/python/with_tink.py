# mypy: ignore-errors
"""Encrypts with Tink. A key is an `aws-kms://` URI, or the path of a transit key."""
import os

import boto3
import command
import hvac
import tink
from tink import aead
from tink.integration import awskms, hcvault

ASSOCIATED_DATA = b"shop"
TEMPLATE = aead.aead_key_templates.AES256_GCM


def remote(key: str) -> aead.Aead:
    if key.startswith("aws-kms://"):
        kms = boto3.client("kms", endpoint_url=os.environ["AWS_ENDPOINT_URL_KMS"])
        return awskms.new_client(boto3_client=kms).get_aead(key)
    vault = hvac.Client(os.environ["VAULT_ADDR"], os.environ["VAULT_TOKEN"], verify=os.environ["VAULT_CACERT"])
    return hcvault.new_aead(key, vault)


def encrypt(key: str, plaintext: bytes) -> bytes:
    return aead.KmsEnvelopeAead(TEMPLATE, remote(key)).encrypt(plaintext, ASSOCIATED_DATA)


def decrypt(key: str, ciphertext: bytes) -> bytes:
    return aead.KmsEnvelopeAead(TEMPLATE, remote(key)).decrypt(ciphertext, ASSOCIATED_DATA)


def encrypted_keyset(key: str, plaintext: bytes) -> bytes:
    """Encrypts with a new keyset, and decrypts with a copy of the keyset that the server has encrypted."""
    keyset = tink.new_keyset_handle(TEMPLATE)
    ciphertext = keyset.primitive(aead.Aead).encrypt(plaintext, ASSOCIATED_DATA)
    stored = tink.json_proto_keyset_format.serialize_encrypted(keyset, remote(key), b"")
    loaded = tink.json_proto_keyset_format.parse_encrypted(stored, remote(key), b"")
    return loaded.primitive(aead.Aead).decrypt(ciphertext, ASSOCIATED_DATA)


aead.register()
command.run(encrypt, decrypt, encrypted_keyset)
