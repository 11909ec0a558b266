"""Checks scripts/read-snapshot.py with archives from `released.py make`: python check.py DATA...

Needs a version of `cryptography` that has ML-DSA. The last archive must have signing keys and KV secrets.
"""

import hashlib
import hmac
import json
import os
import runpy
import subprocess
import sys
import tarfile
import tempfile
from base64 import b64decode, b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import ANY, patch

from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

REPOSITORY = Path(__file__).resolve().parents[3]
PROGRAM = REPOSITORY / "scripts/read-snapshot.py"
# Functions of the program. Most checks call them directly, because a process for each ciphertext would take minutes.
program = runpy.run_path(str(PROGRAM))
parser = program["argument_parser"]()


def require(condition: object, problem: str) -> None:
    if not condition:
        sys.exit(f"FAILED: {problem}")


def take_output() -> bytes:
    output = Path("out")
    require(output.stat().st_mode & 0o777 == 0o600, "the output file must have mode 0600")
    content = output.read_bytes()
    output.unlink()
    return content


def call(keys: object, *arguments: str) -> bytes:
    """Runs a command in this process with keys that are already loaded, and returns the content of its output file."""
    options = parser.parse_args(["backup.kes", "root.key", *arguments, "out"])
    # Skip fsync, because thousands of calls would slow down the tests that share the disk.
    with patch("os.fsync", lambda _: None):
        options.run(keys, options)
    return take_output()


def run(line: str, error: str = "") -> str:
    """Runs the program as a process. With `error`, it must fail with that text in a message of one line, and leave no file."""
    before = set(os.listdir())
    result = subprocess.run([sys.executable, PROGRAM, *line.split()], capture_output=True, text=True, timeout=60)
    require(result.returncode == bool(error) and error in result.stderr, f"{line}: expected {error!r}, got {result}")
    if error:
        require(result.stderr.count("\n") == 1 and not result.stdout, f"{line}: {result}")
        require(set(os.listdir()) == before, f"{line} has left a file")
    return result.stdout


def ciphertexts(recorded: dict[str, Any]) -> Iterator[tuple[str, str, list[str]]]:
    """Yields each plaintext in base64, its ciphertext, and the options that decrypt it."""
    for name, key in (recorded["keys"] | recorded.get("states", {})).items():
        for plaintext, context, ciphertext in key["uses"] + key.get("later", []):
            yield plaintext, ciphertext, ["--key", name, "--context", context]
    if attributes := recorded.get("attributes"):
        yield attributes["plain"], attributes["blob"], ["--aws-context", '{"a": "b"}']
        yield attributes["plain"], json.dumps({"CiphertextBlob": attributes["blob"]}), ["--aws-context", '{"a": "b"}']
        yield b64encode(b"dots").decode(), attributes["dotted"], ["--key", "my.bucket", "--text-context", "a"]
    for name, items in recorded.get("imports", {}).get("imported", {}).items():
        for item in items:
            options = ["--key", name, "--context", item["context"], "--associated-data", item["associated_data"]]
            yield item["plaintext"], item["ciphertext"], options
        yield item["plaintext"], json.dumps({"data": {"ciphertext": item["ciphertext"]}}), options


def check_other_names(recorded: dict[str, Any]) -> None:
    """Decrypts a blob and a file after all keys were renamed, and finds keys by their aliases."""
    keys = program["load_keys"]("backup.kes", "root.key")
    aliases = {alias: key for key in keys for alias in key.aliases}
    require(bool(aliases), "no alias was read")
    for alias, key in aliases.items():
        require(key in program["keys_named"](keys, f"alias/{alias}"), f"the alias {alias} names another key")

    for key in keys:
        key.name = "renamed"
    Path("in").write_text(recorded["attributes"]["blob"])
    plaintext = call(keys, "decrypt", "--key", "renamed", "--aws-context", '{"a": "b"}', "in")
    require(plaintext == b64decode(recorded["attributes"]["plain"]), "wrong plaintext of the blob")
    plaintext = call(keys, "decrypt", "--key", "renamed", "file.age")
    require(hashlib.sha256(plaintext).hexdigest() == recorded["imports"]["file"], "wrong plaintext of file.age")


def check_archive() -> str:
    recorded = json.loads(Path("expect.json").read_bytes())["stores"]["cluster"]
    listed = {line.split("\t")[0] for line in run("backup.kes root.key list").splitlines()}
    require(listed >= {*recorded["keys"], *recorded.get("states", {}), *recorded.get("signing", {})}, "the list lacks keys")
    keys = program["load_keys"]("backup.kes", "root.key")
    cases = list(ciphertexts(recorded))
    for plaintext, ciphertext, options in cases:
        Path("in").write_text(ciphertext + "\n")
        require(call(keys, "decrypt", *options, "in") == b64decode(plaintext), f"wrong plaintext with {options}")
    if "imports" in recorded:
        check_other_names(recorded)
        require(run("backup.kes root.key decrypt file.age out") == "", "decrypt must print nothing")
        require(hashlib.sha256(take_output()).hexdigest() == recorded["imports"]["file"], "wrong plaintext of file.age")
    for name, key in recorded["keys"].items():
        plaintext, context, ciphertext = key["uses"][0]
        exported = b64decode(call(keys, "export", name, "1"))
        require(decrypt_with(exported, ciphertext, context) == b64decode(plaintext), f"wrong secret of {name}")
        hmac_key = b64decode(call(keys, "export", "--hmac", name, "1"))
        require(hmac.digest(hmac_key, b"root access key", "sha256") == b64decode(key["hmac"]), f"wrong HMAC key of {name}")
    pairs = [(name, *version) for name, key in recorded.get("signing", {}).items() for version in key["public"].items()]
    for name, number, expected in pairs:
        public = load_pem_private_key(call(keys, "export", name, number), None).public_key()
        if expected.startswith("-----"):
            actual = public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        else:
            actual = b64encode(public.public_bytes(Encoding.Raw, PublicFormat.Raw))
        require(actual.decode() == expected, f"version {number} of {name} does not match its public key")
    return f"ciphertexts: {len(cases)}, files: {int('imports' in recorded)}, secrets: {len(recorded['keys'])}, private keys: {len(pairs)}"


def shared_secrets() -> list[dict[str, Any]]:
    """Describes the secrets of `create_shared_secrets`, which expect.json doesn't list."""

    def versions(*states: str) -> list[dict[str, str]]:
        return [{"state": state, "json": json.dumps({"value": f"Büro {number}"})} for number, state in enumerate(states, 1)]

    return [
        {"path": "app/key", "removed_id": None, "versions": versions("readable", "deleted", "destroyed", "readable")},
        {"path": "app/removed", "removed_id": ANY, "versions": versions(*["readable"] * 4)},
    ]


def check_kv_secrets() -> str:
    recorded = json.loads(Path("expect.json").read_bytes())["stores"]["cluster"]
    secrets = recorded.get("kv", []) + (shared_secrets() if "secrets" in recorded else [])
    stages = {"readable": "used", "deleted": "disabled", "destroyed": "removed", "purged": "erased"}
    rows = [line.split("\t") for line in run("backup.kes root.key list").splitlines() if line.startswith("/")]
    require(len(rows) == sum(len(secret["versions"]) for secret in secrets), "wrong number of KV versions")
    keys = program["load_keys"]("backup.kes", "root.key")
    for secret in secrets:
        name, state = f"/secret/{secret['path']}", "removed" if secret["removed_id"] else "enabled"
        (key,) = (key for key in keys if (key.name, key.state) == (name, state))
        require(secret["removed_id"] in (None, key.id), f"wrong ID of {name}")
        for number, version in enumerate(secret["versions"], 1):
            what, arguments = f"version {number} of {name}", f"export --id {key.id} {name} {number}"
            require([name, key.id, state, str(number), stages[version["state"]]] in (row[:5] for row in rows), f"the list lacks {what}")
            if version["state"] == "purged":
                require(not key.versions[number].value, f"the snapshot still has the purged {what}")
                run(f"backup.kes root.key {arguments} out", "is erased")
            else:
                require(call(keys, *arguments.split()).decode() == version["json"] + "\n", f"wrong value in {what}")
    return f"KV versions: {len(rows)}"


def decrypt_with(secret: bytes, ciphertext: str, context: str) -> bytes:
    key = program["Key"]("key", "", versions={1: program["Version"]("used", secret=secret)})
    return bytes(program["decrypt"]([key], "key", b64decode(ciphertext), b64decode(context)))


def check_minio_kes() -> str:
    """Decrypts the test vectors from MinIO KES, because the archives lack ChaCha20 and the legacy formats."""
    cases = [case for case in json.loads((REPOSITORY / "src/crypto/testdata/ciphertexts.json").read_bytes()) if case.get("ok")]
    for case in cases:
        plaintext = decrypt_with(b64decode(case["key"]), case["ciphertext"], case["context"])
        require(plaintext == b64decode(case.get("plaintext", "")), case["note"])
    return f"ciphertexts of MinIO KES: {len(cases)}"


def replace(data: bytes, offset: int, byte: int) -> bytes:
    return data[:offset] + bytes([byte]) + data[offset + 1 :]


def bad_snapshots() -> Iterator[tuple[bytes, str]]:
    """Yields variants of backup.kes, each with the expected error."""
    good = Path("backup.kes").read_bytes()
    header, nonce = good[:60], good[53:60] + bytes(4) + b"\x01"
    root_key = program["read_root_keys"]("root.key")[header[9:17]]
    cipher = AESGCM(program["hkdf"](root_key, header[21:37] + header[17:21], b"kes/bkp/1" + header[37:53]))
    image = cipher.decrypt(nonce, good[60:], header)[:-32]

    def authentic(changed: bytes, checksum: bytes = b"") -> bytes:
        return header + cipher.encrypt(nonce, changed + (checksum or hashlib.sha256(changed).digest()), header)

    value = image.index(b"\x04cluster-0\x01") + 10
    yield good[:59], "not a snapshot"
    for data in (header, good[:-1], good + b"\0", replace(good, 40, good[40] ^ 1), replace(good, 999, good[999] ^ 1)):
        yield data, "damaged"
    yield header + cipher.encrypt(nonce[:-1] + b"\0", image + hashlib.sha256(image).digest(), header), "damaged"
    yield authentic(image, bytes(32)), "wrong checksum"
    yield authentic(image[:-1]), "bytes are missing"
    yield authentic(image + b"\0"), "surplus bytes"
    yield authentic(replace(image, value + 80, image[value + 80] ^ 1)), "damaged"
    yield replace(good, 8, 2), "newer release wrote the snapshot (unknown header"
    yield authentic(replace(image, 8, max(program["KINDS"]) + 1)), "newer release wrote the snapshot (unknown image"
    yield authentic(replace(image, value, 2)), "newer release wrote the snapshot (unknown codec"


def check_bad_input() -> str:
    other = b"kes:root:v1:" + b64encode(bytes(32) + hashlib.sha256(b"kes root key" + bytes(32)).digest()[:4], b"-_")
    cases = [(data, "bad root.key export cluster-1 1 out", error) for data, error in bad_snapshots()] + [
        (other, "backup.kes bad list", "needs the root key"),
        (other.replace(b"A", b"B"), "backup.kes bad list", "mistyped"),
        (b"in-memory", "backup.kes bad list", "no plain root key"),
        (Path("file.age").read_bytes()[:-1], "backup.kes root.key decrypt bad out", "damaged"),
        (bytes(60), "backup.kes root.key decrypt --key cluster-0 bad out", "cannot decrypt"),
        (b"keep", "backup.kes root.key decrypt file.age bad", "already exists"),
        (b"keep", "backup.kes root.key export signer-ed25519 1 bad", "already exists"),
        (b"", "backup.kes root.key export cluster-0 1 link", "already exists"),
        (b"", "backup.kes root.key export cluster-added 1 out", "--id"),
        (b"", "backup.kes root.key export secret/versions 1 out", "/MOUNT/PATH"),
        (b"", "backup.kes root.key export --hmac /secret/versions 1 out", "no HMAC key"),
    ]
    os.symlink("absent", "link")
    for data, line, error in cases:
        Path("bad").write_bytes(data)
        run(line, error)
        require(Path("bad").read_bytes() == data, f"{line} has changed an existing file")
    return f"bad inputs rejected: {len(cases)}"


def main(archives: list[Path]) -> None:
    require(archives, "usage: python check.py DATA...")
    # The mode of the output files must not depend on a strict umask.
    os.umask(0)
    with tempfile.TemporaryDirectory() as work:
        for path in archives:
            os.chdir(tempfile.mkdtemp(dir=work))
            with tarfile.open(path) as archive:
                archive.extractall(filter="data")
            print(f"{path.parent.name}/{path.name}: {check_archive()}, {check_kv_secrets()}")
        print(check_minio_kes())
        print(check_bad_input())


if __name__ == "__main__":
    main([Path(argument).resolve() for argument in sys.argv[1:]])
