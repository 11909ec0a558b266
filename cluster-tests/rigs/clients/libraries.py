#!/usr/bin/env python3
# mypy: ignore-errors
"""Encrypts and decrypts with hvac and boto3, and kills a node halfway through.

    cluster-tests/rigs/clients/libraries.py ENDPOINT KILL

KILL is the command that kills the node. Credentials and the CA certificate come from the environment. Each library
must be able to decrypt everything that it has encrypted.
"""
import base64
import os
import subprocess
import sys

import boto3
import hvac

KEY, ROUNDS = "library", 200


class Transit:
    def __init__(self, endpoint):
        client = hvac.Client(url=endpoint, token=os.environ["KES_API_KEY"], verify=os.environ["SSL_CERT_FILE"])
        assert client.is_authenticated()
        self.engine = client.secrets.transit

    def encrypt(self, plaintext):
        plaintext = base64.b64encode(plaintext).decode()
        return self.engine.encrypt_data(name=KEY, plaintext=plaintext)["data"]["ciphertext"]

    def decrypt(self, ciphertext):
        return base64.b64decode(self.engine.decrypt_data(name=KEY, ciphertext=ciphertext)["data"]["plaintext"])

    def renew(self, ciphertext):
        return self.engine.rewrap_data(name=KEY, ciphertext=ciphertext)["data"]["ciphertext"]

    def data_key(self):
        answer = self.engine.generate_data_key(name=KEY, key_type="plaintext")["data"]
        return base64.b64decode(answer["plaintext"]), answer["ciphertext"]

    def describe(self):
        assert KEY in self.engine.list_keys()["data"]["keys"]
        return self.engine.read_key(name=KEY)["data"]["latest_version"]


class Kms:
    def __init__(self, endpoint):
        self.kms = boto3.client("kms", endpoint_url=endpoint, region_name="us-east-1", verify=os.environ["SSL_CERT_FILE"])

    def encrypt(self, plaintext):
        return self.kms.encrypt(KeyId=KEY, Plaintext=plaintext)["CiphertextBlob"]

    def decrypt(self, ciphertext):
        return self.kms.decrypt(CiphertextBlob=ciphertext)["Plaintext"]

    def renew(self, ciphertext):
        return self.kms.re_encrypt(CiphertextBlob=ciphertext, DestinationKeyId=KEY)["CiphertextBlob"]

    def data_key(self):
        answer = self.kms.generate_data_key(KeyId=KEY, KeySpec="AES_256")
        return answer["Plaintext"], answer["CiphertextBlob"]

    def describe(self):
        assert any(KEY in key["KeyArn"] for key in self.kms.list_keys()["Keys"])
        return self.kms.describe_key(KeyId=f"alias/{KEY}")["KeyMetadata"]["KeyState"]


def main():
    endpoint, kill = sys.argv[1:]
    clients, kept = [Transit(endpoint), Kms(endpoint)], []
    for number in range(ROUNDS):
        if number == ROUNDS // 2:
            subprocess.run(kill, shell=True, check=True)
        for client in clients:
            text = f"secret {number}".encode()
            kept.append((client, text, client.encrypt(text)))
            kept.append((client, *client.data_key()))
            client, text, ciphertext = kept[number * 7 % len(kept)]
            assert client.decrypt(client.renew(ciphertext)) == text
    for client, text, ciphertext in kept:
        assert client.decrypt(ciphertext) == text
    described = ", ".join(f"{type(client).__name__}: {client.describe()}" for client in clients)
    print(f"{len(kept)} ciphertexts were decrypted ({described})")


main()
