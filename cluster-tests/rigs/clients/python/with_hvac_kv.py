"""Uses the KV engine through hvac. Each action expects the state that the previous action has left."""
import os
import unittest

import command
import hvac  # type: ignore[import-untyped]

client = hvac.Client(url=os.environ["VAULT_ADDR"], token=os.environ["VAULT_TOKEN"], verify=os.environ["VAULT_CACERT"])
kv = client.secrets.kv.v2
raises = unittest.TestCase().assertRaises


def read(path: str, version: int | None = None) -> object:
    """Returns the data of a version, or None if the version is deleted."""
    return kv.read_secret_version(path, version, raise_on_deleted_version=False)["data"]["data"]


def create(path: str, value: bytes) -> bytes:
    raises(hvac.exceptions.InvalidPath, read, path)
    assert kv.create_or_update_secret(path, {"key": "old"}, cas=0)["data"]["version"] == 1
    raises(hvac.exceptions.InvalidRequest, kv.create_or_update_secret, path, {"key": "lost"}, cas=0)
    assert kv.create_or_update_secret(path, {"key": value.decode()})["data"]["version"] == 2
    return b""


def change(path: str, value: bytes) -> bytes:
    assert kv.patch(path, {"number": 2**70})["data"]["version"] == 3
    kv.delete_latest_version_of_secret(path)
    assert read(path) is None
    assert read(path, 2) == {"key": value.decode()}
    kv.delete_secret_versions(path, [2])
    kv.destroy_secret_versions(path, [1])
    kv.undelete_secret_versions(path, [1, 3])
    return b""


def check_and_delete(path: str, value: bytes) -> bytes:
    assert read(path) == {"key": value.decode(), "number": 2**70}
    assert read(path, 2) is None
    versions = kv.read_secret_metadata(path)["data"]["versions"]
    assert {number: version["destroyed"] for number, version in versions.items()} == {"1": True, "2": False, "3": False}
    folder, name = path.split("/")
    assert kv.list_secrets(folder)["data"]["keys"] == [name]
    kv.delete_metadata_and_all_versions(path)
    raises(hvac.exceptions.InvalidPath, read, path)
    raises(hvac.exceptions.InvalidPath, kv.list_secrets, folder)
    return b""


command.run(create, change, check_and_delete)
