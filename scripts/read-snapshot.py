#!/usr/bin/env python3
"""Lists and exports the keys and KV secrets of a Keswick snapshot, and decrypts ciphertexts, without a server.

Needs Python 3.9 and the package `cryptography`. The manual's page reference/formats.md specifies the formats.
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import hmac
import io
import json
import os
import re
import signal
import struct
import sys
import tempfile
import textwrap
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, BinaryIO

try:
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
except ImportError:
    sys.exit("Error: the Python package 'cryptography' is missing: install python3-cryptography")

# Number of record kinds in each version of the image.
KINDS = {1: 6, 2: 11, 3: 12, 4: 13, 5: 15, 6: 15, 7: 16}
CLUSTER, KEY, VERSION, SETTINGS, REMOVED_KEY, REMOVED_VERSION, ATTRIBUTES = 1, 4, 7, 8, 10, 11, 12
STAGES = {0: "added", 1: "used", 2: "disabled", 3: "removed", 4: "erased"}
TYPES = {1: "AES256", 2: "ChaCha20", 3: "vault", 4: "signing"}
LEGACY_TYPES = {"AES256": "AES256", "AES256-GCM_SHA256": "AES256", "ChaCha20": "ChaCha20", "XCHACHA20-POLY1305": "ChaCha20"}
VAULT_CIPHERS = {1: "aes256-gcm96", 2: "aes128-gcm96", 3: "chacha20-poly1305", 4: "xchacha20-poly1305"}
DERIVATIONS = {1: "none", 2: "hkdf", 3: "counter"}
AGE_HEADER = b"age-encryption.org/v1\n"
# Exceptions that malformed or forged input causes in the parsers and ciphers.
MALFORMED = (ValueError, LookupError, TypeError, AttributeError, OverflowError, RecursionError, InvalidTag)


class Error(Exception):
    """A failure with a message for the user."""


@dataclass
class Version:
    stage: str
    type: str = "-"
    secret: bytes = b""
    hmac_key: bytes = b""
    algorithm: str = ""  # Cipher of a key from Vault, or key type of a signing key.
    derivation: str = ""  # Empty unless the version is from Vault.
    value: bytes = b""  # JSON object of a KV secret.


@dataclass
class Key:
    name: str
    id: str
    state: str = "enabled"
    versions: dict[int, Version] = field(default_factory=dict)
    aliases: list[str] = field(default_factory=list)


def require(condition: object, problem: str) -> None:
    if not condition:
        raise ValueError(problem)


def known(value: Any, values: Iterable[object], what: str) -> Any:  # noqa: ANN401
    if value not in values:
        raise Error(f"a newer release wrote the snapshot (unknown {what} {value}): use the read-snapshot.py of that release")
    return value


def from_base64(text: str | bytes) -> bytes:
    return base64.b64decode(text, validate=True)


def json_members(text: bytes) -> dict[str, Any]:
    return {name.lower(): value for name, value in json.loads(text).items()}


class Reader(io.BytesIO):
    """Reads big-endian numbers, and the types of the codec, of protobuf and of MessagePack."""

    def take(self, length: int) -> bytes:
        data = self.read(length)
        require(len(data) == length, "bytes are missing")
        return data

    def at_end(self) -> bool:
        return self.tell() == len(self.getbuffer())

    def number(self, length: int = 1) -> int:
        return int.from_bytes(self.take(length), "big")

    def integer(self) -> int:
        first = self.number()
        return first if first < 251 else int.from_bytes(self.take((2, 4, 8, 16)[first - 251]), "little")

    def skip_integers(self, count: int) -> None:
        for _ in range(count):
            self.integer()

    def flag(self) -> bool:
        return (False, True)[self.number()]

    def blob(self) -> bytes:
        return self.take(self.integer())

    def varint(self) -> int:
        first = self.number()
        return first if first < 128 else first - 128 + (self.varint() << 7)

    def message_pack(self) -> bytes:
        first = self.number()
        widths = {0xC4: 1, 0xC5: 2, 0xC6: 4, 0xD9: 1, 0xDA: 2, 0xDB: 4}
        return self.take(first - 0xA0 if 0xA0 <= first < 0xC0 else self.number(widths[first]))


def protobuf(message: bytes) -> dict[int, Any]:
    reader = Reader(message)
    fields: dict[int, Any] = {}
    while not reader.at_end():
        number, wire_type = divmod(reader.varint(), 8)
        value = reader.number({1: 8, 5: 4}[wire_type]) if wire_type not in (0, 2) else reader.varint()
        fields[number] = reader.take(value) if wire_type == 2 else value
    return fields


def mac(key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, "sha256")


def hkdf(key: bytes, salt: bytes, info: bytes) -> bytes:
    return mac(mac(salt, key), info + b"\x01")


def hchacha20(key: bytes, iv: bytes) -> bytes:
    stream = Cipher(algorithms.ChaCha20(key, iv), None).encryptor().update(bytes(64))
    words = zip(struct.unpack("<8I", stream[:16] + stream[48:]), struct.unpack("<8I", b"expand 32-byte k" + iv))  # noqa: B905
    return struct.pack("<8I", *((final - initial) % 2**32 for final, initial in words))


def decrypt_chunks(file: BinaryIO, cipher: AESGCM | ChaCha20Poly1305, size: int, prefix: bytes, aad: bytes) -> Iterator[bytes]:
    """Decrypts the rest of a snapshot or an age file. `prefix` is the start of each nonce."""
    number, chunk = 0, file.read(size + 16)
    require(chunk, "no data follows the header")
    while chunk:
        following = file.read(size + 16)
        yield cipher.decrypt(prefix + number.to_bytes(11 - len(prefix), "big") + bytes([not following]), chunk, aad)
        number, chunk = number + 1, following


def read_root_keys(path: str) -> dict[bytes, bytes]:
    """Returns the plain root keys of a file by their IDs."""
    keys = {}
    with open(path, encoding="utf-8-sig", errors="replace") as file:
        for number, line in enumerate(file, 1):
            line = line.partition("#")[0].strip()
            if line in ("", "in-memory") or line.startswith("kes:wrapped:v1:"):
                continue
            match = re.fullmatch(r"kes:root:v1:([A-Za-z0-9_-]{48})", line)
            data = base64.urlsafe_b64decode(match[1] if match else "")
            if hashlib.sha256(b"kes root key" + data[:32]).digest()[:4] != data[32:]:
                raise Error(f"line {number} of {path} is not a root key, or is mistyped")
            keys[hkdf(data[:32], b"kes root key", b"kes/id/1")[:8]] = data[:32]
    if not keys:
        raise Error(f"{path} has no plain root key: use the plain copy of a wrapped key, or combine the key shares")
    return keys


def records(image: bytes) -> Iterator[tuple[int, str, Reader]]:
    """Yields the kind, the name and the value of each record."""
    reader, previous = Reader(image[:-32]), b""
    require(reader.take(8) == b"kes-imag", "it contains no image")
    counts = [reader.number(8) for _ in range(KINDS[known(reader.number(), KINDS, "image version")])]
    require(hashlib.sha256(image[:-32]).digest() == image[-32:], "wrong checksum")
    require(counts[0] == 1, "wrong count of cluster records")
    for kind, count in enumerate(counts, 1):
        for _ in range(count):
            id_length, value_length = reader.number(), reader.number(4)
            record_id = reader.take(id_length)
            require(record_id > previous and record_id[0] == kind, "wrong order or count of records")
            previous = record_id
            yield kind, record_id[1:].decode(errors="replace"), Reader(reader.take(value_length))
    require(reader.at_end(), "surplus bytes in the image")


def parse_stored_key(stored: bytes, stage: str) -> Version:
    if stored.lstrip().startswith(b"{"):
        members = json_members(stored)
        algorithm = known(members.get("algorithm") or "AES256", LEGACY_TYPES, "key type")
        return Version(stage, LEGACY_TYPES[algorithm], from_base64(members["bytes"]))
    message = protobuf(base64.b64decode(stored))
    secret, hmac_key = protobuf(message[1]), protobuf(message.get(2, b""))
    known(hmac_key.get(2, 1), [1], "hash")
    version = Version(stage, TYPES[known(secret[2], TYPES, "key type")], secret.get(1, b""), hmac_key.get(1, b""))
    if version.type == "vault":
        vault = protobuf(secret[3])
        version.algorithm = VAULT_CIPHERS[known(vault[1], VAULT_CIPHERS, "cipher")]
        version.derivation = DERIVATIONS[known(vault[2], DERIVATIONS, "derivation")]
    elif version.type == "signing":
        version.algorithm = protobuf(secret[4])[1].decode()
    return version


def is_kv(name: str) -> bool:
    return name.startswith("/")


def parse_version(name: str, stored: bytes, stage: str) -> Version:
    if not is_kv(name):
        return parse_stored_key(stored, stage)
    reader = Reader(stored)
    known(reader.number(), [1], "format of a KV secret")
    reader.take(16)  # Origin, which only merges need.
    return Version(stage, "kv", value=reader.read())


def stem(name: str) -> str:
    return f"~{name}~" if "." in name or is_kv(name) else name


class Snapshot:
    """Parser of a snapshot. The constructor checks the whole file, and decrypts all key versions."""

    def __init__(self, file: BinaryIO, root_keys: dict[bytes, bytes]) -> None:
        self.root_keys = root_keys
        self.epochs: dict[bytes, bytes] = {}  # Root key of each epoch.
        self.keys: dict[str, Key] = {}  # Current keys by STEM, then removed keys by STEM.KEYID.
        header = file.read(60)
        if len(header) < 60 or not header.startswith(b"kes-bkup"):
            raise Error(f"{file.name} is not a snapshot")
        version, root_id, self.epoch, self.cluster_id, salt, prefix = struct.unpack("8xB8s4s16s16s7s", header)
        known(version, [1], "header version")
        cipher = AESGCM(hkdf(self.root_key(root_id), self.cluster_id + self.epoch, b"kes/bkp/1" + salt))
        for kind, name, value in records(b"".join(decrypt_chunks(file, cipher, 1 << 20, prefix, header))):
            if kind in (CLUSTER, KEY, VERSION, SETTINGS, REMOVED_KEY, REMOVED_VERSION, ATTRIBUTES):
                known(value.number(), [1, 2, 3] if kind == CLUSTER else [1], "codec version")
                self.read_record(kind, name, value)
                require(kind == CLUSTER or value.at_end(), "surplus bytes in a record")
        require(list(self.epochs.items())[-1] == (self.epoch, self.root_key(root_id)), "the header names another root key")

    def root_key(self, root_id: bytes) -> bytes:
        if root_id not in self.root_keys:
            raise Error(f"the snapshot needs the root key {root_id.hex()}, but the file has {', '.join(map(bytes.hex, self.root_keys))}")
        return self.root_keys[root_id]

    def read_record(self, kind: int, name: str, value: Reader) -> None:
        if kind == CLUSTER:
            self.read_cluster(value)
        elif kind == KEY:
            self.keys[stem(name)] = self.read_key(name, value)
        elif kind == SETTINGS:
            self.keys[stem(name)].state = self.read_settings(value)
        elif kind == REMOVED_KEY:
            key = self.keys[name] = self.read_key(name.rpartition(".")[0].strip("~"), value)
            self.read_settings(value)
            value.skip_integers(2)  # Time of the removal.
            added = known(value.integer(), [0, 1, 2], "removal") != 0
            value.skip_integers(2 if added else 1)
            key.state = "added" if added else "removed"
        elif kind == ATTRIBUTES:
            key = self.keys.get(name) or self.keys[name.rpartition(".")[0]]
            key.aliases = self.read_aliases(value)
        else:
            owner, _, number = name.rpartition(".")
            self.read_version(self.keys[owner], int(number, 16), value)

    def read_cluster(self, value: Reader) -> None:
        require(value.flag() and value.take(16) == self.cluster_id, "the header names another cluster")
        for _ in range(value.integer()):
            epoch = value.integer().to_bytes(4, "big")
            self.epochs[epoch] = self.root_key(value.take(8))
            require(value.take(32) == hkdf(self.epochs[epoch], self.cluster_id + epoch, b"kes/chk/1"), "wrong check of a root key")
        value.skip_integers(2)
        require(not value.flag(), "it contains an unfinished restore")

    def read_key(self, name: str, value: Reader) -> Key:
        key = Key(name, f"{value.integer():032x}")
        require((value.integer(), value.integer()) == (1, 1), "a key record must have exactly version 1")
        key.versions[1] = parse_version(name, self.unseal(value.blob(), b"key", name), "used")
        value.skip_integers(2)  # Creation time.
        value.blob()  # Type, which the stored key also has.
        return key

    def read_settings(self, value: Reader) -> str:
        disabled, rotates = value.flag(), value.flag()
        value.skip_integers(2 if rotates else 0)
        return "disabled" if disabled else "enabled"

    def read_aliases(self, value: Reader) -> list[str]:
        value.blob()  # Description.
        for _ in range(2 * value.integer()):
            value.blob()  # Name or value of a tag.
        aliases = [value.blob().decode() for _ in range(value.integer())]
        value.flag()  # Protection.
        return aliases

    def read_version(self, key: Key, number: int, value: Reader) -> None:
        value.skip_integers(1)  # Request ID.
        stage = STAGES[known(value.integer(), STAGES, "stage")]
        value.skip_integers(1 if stage == "removed" else 0)
        sealed = value.blob()
        value.skip_integers(2)  # Creation time.
        if number == 1 or stage == "erased":
            key.versions.setdefault(number, Version(stage)).stage = stage
        else:
            key.versions[number] = parse_version(key.name, self.unseal(sealed, b"key version", f"{stem(key.name)}.{number:08x}"), stage)

    def unseal(self, sealed: bytes, label: bytes, binding: str) -> bytes:
        known(sealed[0], [1], "format of a sealed version")
        epoch, salt, nonce = sealed[1:5], sealed[5:21], sealed[21:33]
        key = hkdf(self.epochs[epoch], self.cluster_id + epoch, b"kes/rec/1" + label + b"\0" + salt)
        return AESGCM(key).decrypt(nonce, sealed[33:], sealed[:5] + self.cluster_id + bytes([len(label)]) + label + binding.encode())


def damaged(path: str, error: Exception) -> Error:
    return Error(f"{path} is damaged or truncated" + (f": {error}" if type(error) is ValueError else ""))


def load_keys(path: str, root_key_path: str) -> list[Key]:
    with open(path, "rb") as file:
        try:
            return list(Snapshot(file, read_root_keys(root_key_path)).keys.values())
        except MALFORMED as error:
            raise damaged(path, error) from error


def keys_named(keys: list[Key], name: str | None) -> list[Key]:
    """Returns the current and removed keys of a name. As in the AWS KMS API, `alias/NAME` is an alias or else a key's name."""
    bare = (name or "").removeprefix("alias/")
    targets = {key.name for key in keys if bare in key.aliases} or {bare}
    found = [key for key in keys if key.name == name] or [key for key in keys if key.name in targets]
    if not found and "/" in bare:
        raise Error(f"the snapshot has no KV secret {name!r}: give its name as /MOUNT/PATH, as 'list' shows it")
    if not found:
        raise Error(f"the snapshot has no key {name!r}" if name else "this ciphertext does not name its key: add --key NAME")
    return found


def kes_layouts(ciphertext: bytes) -> Iterator[tuple[bytes, bytes, bytes]]:
    """Yields the IV, the nonce and the encrypted bytes for each format of the KES API that the ciphertext may have."""
    yield ciphertext[-28:-12], ciphertext[-12:], ciphertext[:-28]
    if ciphertext.startswith(b"\x95"):
        reader = Reader(ciphertext[1:])
        _, _, iv, nonce, encrypted = (reader.message_pack() for _ in range(5))
        require(reader.at_end(), "surplus bytes")
        yield iv, nonce, encrypted
    elif ciphertext.startswith(b"{"):
        members = json_members(ciphertext)
        yield from_base64(members["iv"]), from_base64(members["nonce"]), from_base64(members["bytes"])


def decrypt_kes(key: Key, ciphertext: bytes, context: bytes) -> bytes:
    for iv, nonce, encrypted in kes_layouts(ciphertext):
        marked = int.from_bytes(nonce[8:], "big") if nonce.startswith(b"kes-vers") else 1
        for number in {marked, 1} & key.versions.keys():
            # Try both ciphers, because a legacy ciphertext may have another cipher than its key.
            secret = key.versions[number].secret
            with suppress(*MALFORMED):
                return AESGCM(mac(secret, iv)).decrypt(nonce, encrypted, context)
            with suppress(*MALFORMED):
                return ChaCha20Poly1305(hchacha20(secret, iv)).decrypt(nonce, encrypted, context)
    raise InvalidTag


def decrypt_imported(version: Version, body: bytes, context: bytes, associated: bytes) -> bytes:
    size = 16 if version.algorithm == "aes128-gcm96" else 32
    key = version.secret[:size]
    if version.derivation == "hkdf":
        key = hkdf(key, b"", context)
    elif version.derivation == "counter":
        key = mac(key, bytes(4) + context + (256).to_bytes(4, "big"))
    if version.algorithm == "xchacha20-poly1305":
        key, body = hchacha20(key, body[:16]), bytes(4) + body[16:]
    cipher = AESGCM(key[:size]) if version.algorithm.startswith("aes") else ChaCha20Poly1305(key)
    return cipher.decrypt(body[:12], body[12:], associated)


def decrypt_transit(key: Key, ciphertext: bytes, context: bytes, associated: bytes) -> bytes:
    number, text = ciphertext.strip().removeprefix(b"vault:v").split(b":")
    version, body = key.versions[int(number) or 1], from_base64(text)
    if version.type == "vault":
        return decrypt_imported(version, body, context, associated)
    if key.versions[1].derivation == "none":
        with suppress(*MALFORMED):
            return decrypt_kes(key, body, associated)
    prefix = b"kes:transit:context+associated_data:" + len(context).to_bytes(8, "big") if context and associated else b""
    return decrypt_kes(key, body, prefix + context + associated)


def decrypt(keys: list[Key], name: str | None, ciphertext: bytes, context: bytes, associated: bytes = b"", recorded: str = "") -> bytes:
    """Decrypts a ciphertext of any API, in base64 or JSON too, with a key of the given or the recorded name."""
    with suppress(ValueError, KeyError, TypeError, AttributeError, RecursionError):
        response = json.loads(ciphertext)
        ciphertext = (response.get("CiphertextBlob") or response.get("data", response)["ciphertext"]).encode()
    with suppress(ValueError):
        ciphertext = from_base64(b"".join(ciphertext.split()))
    if ciphertext.startswith(b"kes:aws:"):
        reader = Reader(ciphertext[8:])
        recorded, ciphertext = reader.take(reader.number()).decode(), reader.read()

    # The recorded name is outdated if the key was restored under another one.
    candidates = [key for key in keys if key.name == recorded]
    name = name or recorded
    try:
        candidates += keys_named(keys, name)
    except Error:
        if not candidates:
            raise
    for key in candidates:
        with suppress(*MALFORMED):
            if ciphertext.lstrip().startswith(b"vault:v"):
                return decrypt_transit(key, ciphertext, context, associated)
            return decrypt_kes(key, ciphertext, context)
    raise Error(f"cannot decrypt with {name!r}: wrong key or context, a damaged ciphertext, or a version that is not in the snapshot")


def decrypt_file(keys: list[Key], name: str | None, file: BinaryIO) -> Iterator[bytes]:
    """Decrypts an age file whose first line has been read."""
    header = AGE_HEADER
    while not (line := file.readline(1 << 16)).startswith(b"--- "):
        require(line and len(header) < 1 << 20, "the header has no end")
        header += line
    stanza = re.search(rb"\n-> keswick (\S+) (\S+)\n(\S+)\n", header)
    if not stanza:
        raise Error(f"{file.name} is not encrypted with a key of Keswick")
    data_key = decrypt(keys, name, stanza[2], b"keswick/age/v1", recorded=stanza[1].decode())
    file_key = ChaCha20Poly1305(data_key).decrypt(bytes(12), from_base64(stanza[3] + b"="), b"")
    expected = mac(hkdf(file_key, b"", b"header"), header + b"---")
    require(hmac.compare_digest(from_base64(line[4:-1] + b"="), expected), "the header is not authentic")
    return decrypt_chunks(file, ChaCha20Poly1305(hkdf(file_key, file.read(16), b"payload")), 1 << 16, b"", b"")


def write_secret(path: str, parts: Iterable[bytes]) -> None:
    """Writes a new file with mode 0600, which gets its name only when it is complete."""
    if path == "-":
        raise Error("secrets are written only to new files, not to standard output")
    if os.path.lexists(path):
        raise Error(f"{path} already exists: secrets are written only to new files")
    try:
        with tempfile.NamedTemporaryFile(dir=os.path.dirname(path) or ".", prefix=".read-snapshot-") as file:
            file.writelines(parts)
            file.flush()
            os.fsync(file.fileno())
            # Unlike a rename, a link never replaces a file that was created in the meantime.
            os.link(file.name, path)
    except OSError as error:
        raise Error(f"cannot write {path}: {error.strerror}") from error


def list_command(keys: list[Key], _: argparse.Namespace) -> None:
    print("NAME\tID\tSTATE\tVERSION\tSTAGE\tTYPE")
    for key in sorted(keys, key=lambda key: key.name):
        for number, version in key.versions.items():
            kind = ":".join(filter(None, (version.type, version.algorithm, version.derivation)))
            print(key.name, key.id, key.state, number, version.stage, kind, sep="\t")


def decrypt_command(keys: list[Key], options: argparse.Namespace) -> None:
    with open(options.input, "rb") as file:
        try:
            start = file.read(len(AGE_HEADER))
            if start == AGE_HEADER:
                write_secret(options.output, decrypt_file(keys, options.key, file))
            else:
                write_secret(options.output, [decrypt(keys, options.key, start + file.read(), options.context, options.associated_data)])
        except MALFORMED as error:
            raise damaged(options.input, error) from error


def export_command(keys: list[Key], options: argparse.Namespace) -> None:
    named = keys_named(keys, options.name)
    found = [key for key in named if options.id in (None, key.id)]
    if len(found) != 1:
        raise Error("select the key with --id: " + ", ".join(f"{key.id} ({key.state})" for key in named))
    version, what = found[0].versions.get(options.version), f"version {options.version} of {options.name!r}"
    if version is None:
        raise Error(f"the snapshot has no {what}")
    if options.hmac and not version.hmac_key:
        raise Error(f"{what} has no HMAC key")
    if not options.hmac and version.stage == "erased":
        raise Error(f"{what} is erased")
    if version.type == "kv":
        write_secret(options.output, [version.value, b"\n"])
        return
    secret = version.secret[:16] if version.algorithm == "aes128-gcm96" else version.secret
    text = base64.b64encode(version.hmac_key if options.hmac else secret).decode()
    if version.type == "signing" and not options.hmac:
        text = f"-----BEGIN PRIVATE KEY-----\n{textwrap.fill(text, 64)}\n-----END PRIVATE KEY-----"
    write_secret(options.output, [f"{text}\n".encode()])


def aws_context(text: str) -> bytes:
    pairs = json.loads(text)
    require(isinstance(pairs, dict), "not an object")
    return json.dumps(pairs, ensure_ascii=False, sort_keys=True, separators=(",", ":")).encode() if pairs else b""


def argument_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("snapshot", help="file from 'kes cluster snapshot save'")
    parser.add_argument("root_key", help="file with the plain root key")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("list", help="print one line for each version of a key or KV secret").set_defaults(run=list_command)

    command = commands.add_parser("decrypt", help="decrypt a ciphertext of any API, or an encrypted file")
    command.add_argument("input", help="file with one ciphertext (binary, base64, JSON or vault:vN:...), or from 'kes file encrypt'")
    command.add_argument("output", help="new file for the plaintext")
    command.add_argument("--key", metavar="NAME", help="name or alias of the key; for AWS KMS blobs and encrypted files, only if it has changed")
    context = command.add_mutually_exclusive_group()
    context.add_argument("--context", type=from_base64, metavar="BASE64", help="context, as in the HTTP APIs")
    context.add_argument("--text-context", dest="context", type=os.fsencode, metavar="TEXT", help="context as text")
    context.add_argument("--aws-context", dest="context", type=aws_context, metavar="JSON", help="EncryptionContext of AWS KMS")
    command.add_argument("--associated-data", type=from_base64, metavar="BASE64", help="associated_data of Vault transit")
    command.set_defaults(run=decrypt_command, context=b"", associated_data=b"")

    command = commands.add_parser("export", help="write the secret of a key version in base64, its private key as PEM, or a KV secret as JSON")
    command.add_argument("name", help="name of the key, or /MOUNT/PATH of the KV secret")
    command.add_argument("version", type=int, help="version number, starting at 1")
    command.add_argument("output", help="new file for the secret")
    command.add_argument("--id", help="ID from 'list', if several keys have the name")
    command.add_argument("--hmac", action="store_true", help="write the version's HMAC key instead")
    command.set_defaults(run=export_command)
    return parser


def main() -> None:
    # Exit by an exception, so that an incomplete output file is deleted.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda *_: sys.exit("Error: interrupted"))
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    if any("kes:root:" in argument for argument in sys.argv):
        sys.exit("Error: give the path of the root key file, not the key")
    options = argument_parser().parse_args()
    try:
        options.run(load_keys(options.snapshot, options.root_key), options)
    except (Error, OSError) as error:
        sys.exit(f"Error: {error}")


if __name__ == "__main__":
    main()
