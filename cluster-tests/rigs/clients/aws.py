#!/usr/bin/env python3
# mypy: ignore-errors
"""Calls the AWS KMS API of two servers with boto3, and prints where their responses differ.

    cluster-tests/rigs/clients/aws.py ENDPOINT OTHER-ENDPOINT

Credentials and CA certificates come from the environment. Needs boto3. Exits with 1 if the servers differ in
anything that is not listed in TOLERATED.
"""
import os
import sys

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

# Known differences, which the documentation explains.
TOLERATED = {
    "describe_key of a removed key",
    "encrypt with a removed key",
    # moto denies access, but AWS and Keswick report an invalid ciphertext.
    "decrypt of something else",
}


class Server:
    """Client for one server. Records the server's responses and the key IDs that it has assigned."""

    def __init__(self, endpoint):
        config = Config(retries={"max_attempts": 1})
        self.kms = boto3.client("kms", endpoint_url=endpoint, region_name="us-east-1", config=config)
        self.keys, self.seen = {}, []

    def do(self, title, operation, **arguments):
        """Calls an operation and records the comparable part of the response. Returns `None` on an API error."""
        try:
            answer = getattr(self.kms, operation)(**arguments)
        except ClientError as error:
            status = error.response["ResponseMetadata"]["HTTPStatusCode"]
            self.seen.append((title, [status, error.response["Error"]["Code"]]))
            return None
        answer.pop("ResponseMetadata")
        self.seen.append((title, self.comparable(answer)))
        return answer

    def comparable(self, value):
        if isinstance(value, dict):
            members = {name: self.comparable(member) for name, member in value.items()}
            # Don't compare ciphertexts, which always differ, or dates and account IDs, which don't matter to clients.
            for name in ("CiphertextBlob", "AWSAccountId", "CreationDate", "DeletionDate"):
                members.pop(name, None)
            return {name: member for name, member in members.items() if member not in ([], "", None)}
        if isinstance(value, list):
            return [self.comparable(item) for item in value]
        for key, name in self.keys.items():
            if isinstance(value, str) and value.endswith(key):
                return name
        return value

    def create_key(self, name):
        answer = self.kms.create_key()["KeyMetadata"]
        self.keys[answer["KeyId"]] = name
        return answer["KeyId"]

    def run(self):
        key, other = self.create_key("first"), self.create_key("second")
        bound = {"EncryptionContext": {"b": "2", "a": "1"}}
        self.do("describe_key", "describe_key", KeyId=key)
        self.do("describe_key of none", "describe_key", KeyId="none")
        blob = self.do("encrypt", "encrypt", KeyId=key, Plaintext=b"hello", **bound)["CiphertextBlob"]
        answer = self.do("decrypt", "decrypt", CiphertextBlob=blob, **bound)
        assert answer["Plaintext"] == b"hello"
        self.do("decrypt with its key", "decrypt", CiphertextBlob=blob, KeyId=key, **bound)
        self.do("decrypt without context", "decrypt", CiphertextBlob=blob)
        self.do("decrypt of something else", "decrypt", CiphertextBlob=b"x" * 100)
        self.do("encrypt with none", "encrypt", KeyId="none", Plaintext=b"x")
        self.do("encrypt too much", "encrypt", KeyId=key, Plaintext=b"x" * 4097)
        for title, arguments in {
            "data key": {"KeySpec": "AES_256"},
            "short data key": {"KeySpec": "AES_128"},
            "long data key": {"NumberOfBytes": 1024},
            "data key of no length": {},
            "data key of two lengths": {"NumberOfBytes": 64, "KeySpec": "AES_256"},
            "data key that is too long": {"NumberOfBytes": 1025},
        }.items():
            made = self.do_data_key(title, KeyId=key, **arguments)
            if made:
                opened = self.kms.decrypt(CiphertextBlob=made["CiphertextBlob"])
                assert opened["Plaintext"] == made["Plaintext"], title
        self.do("data key without plaintext", "generate_data_key_without_plaintext", KeyId=key, KeySpec="AES_256")
        moved = self.do(
            "re_encrypt",
            "re_encrypt",
            CiphertextBlob=blob,
            SourceEncryptionContext=bound["EncryptionContext"],
            DestinationKeyId=other,
            DestinationEncryptionContext={"c": "3"},
        )["CiphertextBlob"]
        opened = self.kms.decrypt(CiphertextBlob=moved, EncryptionContext={"c": "3"})
        assert opened["Plaintext"] == b"hello"
        self.do("disable_key", "disable_key", KeyId=key)
        self.do("encrypt with a disabled key", "encrypt", KeyId=key, Plaintext=b"x")
        self.do("describe_key of a disabled key", "describe_key", KeyId=key)
        self.do("enable_key", "enable_key", KeyId=key)
        self.kms.enable_key_rotation(KeyId=key, RotationPeriodInDays=90)
        assert self.kms.get_key_rotation_status(KeyId=key)["KeyRotationEnabled"]
        self.kms.rotate_key_on_demand(KeyId=key)
        (rotation,) = self.kms.list_key_rotations(KeyId=key)["Rotations"]
        assert rotation["RotationType"] == "ON_DEMAND" and rotation["KeyId"].endswith(key), rotation
        assert len(self.kms.generate_random(NumberOfBytes=7)["Plaintext"]) == 7
        self.do("too many random bytes", "generate_random", NumberOfBytes=1025)
        self.do("decrypt after a rotation", "decrypt", CiphertextBlob=blob, **bound)
        self.do("schedule_key_deletion", "schedule_key_deletion", KeyId=key, PendingWindowInDays=7)
        self.do("describe_key of a removed key", "describe_key", KeyId=key)
        self.do("encrypt with a removed key", "encrypt", KeyId=key, Plaintext=b"x")
        self.do("cancel_key_deletion", "cancel_key_deletion", KeyId=key)
        self.kms.enable_key(KeyId=key)
        self.do("decrypt after all that", "decrypt", CiphertextBlob=blob, **bound)
        pages = self.kms.get_paginator("list_keys").paginate(PaginationConfig={"PageSize": 1})
        listed = {item["KeyId"] for page in pages for item in page["Keys"]}
        assert {key, other} <= listed, listed

    def do_data_key(self, title, **arguments):
        answer = self.do(title, "generate_data_key", **arguments)
        if answer:
            # The plaintext is random, so compare only its length.
            title, seen = self.seen.pop()
            self.seen.append((title, seen | {"Plaintext": len(answer["Plaintext"])}))
        return answer


def agree(one, other):
    """Returns whether `one` contains everything in `other`. `one` may have additional fields."""
    if isinstance(one, dict) and isinstance(other, dict):
        return all(name in one and agree(one[name], member) for name, member in other.items())
    return one == other


def main():
    endpoints = sys.argv[1:]
    if len(endpoints) != 2:
        sys.exit(__doc__)
    os.environ.setdefault("AWS_EC2_METADATA_DISABLED", "true")
    servers = [Server(endpoint) for endpoint in endpoints]
    for server in servers:
        server.run()
    differences = 0
    for (title, one), (_, other) in zip(servers[0].seen, servers[1].seen, strict=True):
        if not agree(one, other):
            note = "as documented" if title in TOLERATED else "DIFFERENT"
            differences += title not in TOLERATED
            print(f"{title}: {note}\n  {one}\n  {other}")
    print(f"{len(servers[0].seen)} answers compared, {differences} differences")
    sys.exit(differences > 0)


if __name__ == "__main__":
    main()
