"""Encrypts, rewraps or decrypts with a client that takes all its settings from the environment.

Usage: with_grant.py hvac|boto3 encrypt|rewrap|decrypt KEY BASE64
"""

import sys
from base64 import b64decode, b64encode

import boto3  # type: ignore[import-not-found]
import hvac  # type: ignore[import-untyped]


def with_hvac(operation: str, key: str, data: str) -> object:
    transit = hvac.Client().secrets.transit
    assert transit.read_key(key)["data"]["name"] == key
    if operation == "encrypt":
        return transit.encrypt_data(key, plaintext=data)["data"]["ciphertext"]
    if operation == "rewrap":
        return transit.rewrap_data(key, ciphertext=data)["data"]["ciphertext"]
    return transit.decrypt_data(key, ciphertext=data)["data"]["plaintext"]


def with_boto3(operation: str, key: str, data: str) -> object:
    kms = boto3.client("kms")
    if operation == "encrypt":
        result = kms.encrypt(KeyId=key, Plaintext=b64decode(data))["CiphertextBlob"]
    elif operation == "rewrap":
        result = kms.re_encrypt(DestinationKeyId=key, CiphertextBlob=b64decode(data))["CiphertextBlob"]
    else:
        result = kms.decrypt(CiphertextBlob=b64decode(data))["Plaintext"]
    return b64encode(result).decode()


print({"hvac": with_hvac, "boto3": with_boto3}[sys.argv[1]](*sys.argv[2:]))
