#!/usr/bin/env python3
"""Encrypts with the AWS Encryption SDK and libmongocrypt at one node, and decrypts at another.

    scripts/front-ends/envelopes.py ENDPOINT OTHER-ENDPOINT COMMAND

COMMAND runs in between. Credentials and the CA certificate come from the environment.
"""
import os
import socket
import ssl
import subprocess
import sys

import aws_encryption_sdk
import boto3
import bson
from aws_cryptographic_material_providers import mpl
from aws_cryptographic_material_providers.mpl.config import MaterialProvidersConfig
from aws_cryptographic_material_providers.mpl.models import CreateAwsKmsKeyringInput
from pymongocrypt.explicit_encrypter import ExplicitEncrypter
from pymongocrypt.mongocrypt import MongoCryptKmsContext, MongoCryptOptions
from pymongocrypt.state_machine import MongoCryptCallback

# Region and account differ from those that the server uses by default.
REGION = "eu-west-1"
ARN = f"arn:aws:kms:{REGION}:111122223333:key/envelopes"
TEXT = "4111 1111 1111 1111"


def keyring(endpoint: str) -> object:
    kms = boto3.client("kms", endpoint_url=endpoint, region_name=REGION, verify=os.environ["SSL_CERT_FILE"])
    providers = mpl.AwsCryptographicMaterialProviders(config=MaterialProvidersConfig())
    return providers.create_aws_kms_keyring(input=CreateAwsKmsKeyringInput(kms_key_id=ARN, kms_client=kms))


class Driver(MongoCryptCallback):
    """Does for libmongocrypt what a driver does, with a list instead of the collection of data keys."""

    def __init__(self, endpoint: str, data_keys: list[bytes]) -> None:
        self.host, port = endpoint.removeprefix("https://").split(":")
        self.port, self.data_keys = int(port), data_keys

    def kms_request(self, kms_context: MongoCryptKmsContext) -> None:
        plain = socket.create_connection((self.host, self.port), timeout=30)
        with ssl.create_default_context().wrap_socket(plain, server_hostname=self.host) as connection:
            connection.sendall(kms_context.message)
            while kms_context.bytes_needed > 0:
                received = connection.recv(kms_context.bytes_needed)
                assert received, "the response is incomplete"
                kms_context.feed(received)

    def fetch_keys(self, _filter: bytes) -> list[bytes]:
        return self.data_keys

    def insert_data_key(self, data_key: bytes) -> bson.Binary:
        self.data_keys.append(data_key)
        return bson.decode(data_key)["_id"]

    def bson_encode(self, document: dict) -> bytes:
        return bson.encode(document)

    def collection_info(self, _database: str, _filter: bytes) -> bytes:
        raise NotImplementedError("only automatic encryption needs this")

    def mark_command(self, _database: str, _command: bytes) -> bytes:
        raise NotImplementedError("only automatic encryption needs this")

    def close(self) -> None:
        pass


def encrypter(endpoint: str, data_keys: list[bytes]) -> ExplicitEncrypter:
    aws = {"accessKeyId": os.environ["AWS_ACCESS_KEY_ID"], "secretAccessKey": os.environ["AWS_SECRET_ACCESS_KEY"]}
    return ExplicitEncrypter(Driver(endpoint, data_keys), MongoCryptOptions({"aws": aws}))


def main() -> None:
    first, second, command = sys.argv[1:]
    sdk = aws_encryption_sdk.EncryptionSDKClient()
    message, _ = sdk.encrypt(source=TEXT, keyring=keyring(first), encryption_context={"purpose": "test"})
    data_keys: list[bytes] = []
    mongo = encrypter(first, data_keys)
    key_id = mongo.create_data_key("aws", {"region": REGION, "key": ARN, "endpoint": first.removeprefix("https://")})
    field = mongo.encrypt(bson.encode({"v": TEXT}), "AEAD_AES_256_CBC_HMAC_SHA_512-Random", key_id=key_id)

    subprocess.run(command, shell=True, check=True)
    assert sdk.decrypt(source=message, keyring=keyring(second))[0].decode() == TEXT
    assert bson.decode(encrypter(second, data_keys).decrypt(field))["v"] == TEXT
    print("both clients decrypt what they have encrypted")


if __name__ == "__main__":
    main()
