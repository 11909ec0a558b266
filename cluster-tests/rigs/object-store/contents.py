"""The buckets of a MinIO in use, and an inventory of everything that an S3 client can read from them."""

import base64
import hashlib
import hmac
import http.client
import re
import time
import uuid
from collections import Counter
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote
from xml.etree import ElementTree

from machines import shell

PASSWORD = "test-password"
BUCKETS = ("versioned", "locked", "own-key", "sse-s3")

# Names that a careless shell command would split, expand or trim.
ODD_NAMES = ("a b", " blanks ", "two\nlines", "*", "it's \"x=y,z\"", "back\\slash", "ü+%20", "-r", "pre", "prefix", "deep/er/name")

# Each content and secret of the tests repeats a new marker, so that it can be found on the disks despite erasure coding.
MARKER = re.compile(rb"MARK-[0-9a-f]{16}")

# Response headers that describe the request instead of the object.
VOLATILE = re.compile(r"date|x-amz-id-2|x-amz-request-id|x-ratelimit-.*")


class Version(NamedTuple):
    """Names a version of an object, or a delete marker. With an empty `key`, `id` names a setting of the bucket."""

    bucket: str
    key: str
    id: str


Facts = dict[str, str]
Inventory = dict[Version, Facts]


class Response(NamedTuple):
    status: int
    headers: Facts
    body: bytes


def new_marker() -> str:
    return f"MARK-{uuid.uuid4().hex[:16]}"


def markers_on_disks(pattern: str = "*") -> Counter[str]:
    """Counts the markers that are plain text on the disks of all hosts, in the top folders that match `pattern`."""
    assert any(Path("hosts").glob(f"*/disk/{pattern}")), f"no disk has the folder {pattern}"

    found: Counter[str] = Counter()
    for file in shell(f"shopt -s dotglob; grep -rlsZ MARK- hosts/*/disk/{pattern} || true").split("\0")[:-1]:
        # Ignore the error: MinIO has deleted a temporary file in the meantime.
        with suppress(FileNotFoundError):
            found.update(marker.decode() for marker in MARKER.findall(Path(file).read_bytes()))
    return found


def is_healthy(address: str, check: str) -> bool:
    with suppress(OSError, http.client.HTTPException), closing(http.client.HTTPConnection(address, 9000, timeout=60)) as connection:
        connection.request("GET", f"/minio/health/{check}")
        return connection.getresponse().status == 200
    return False


class Client:
    """An S3 client of one server. It never retries, and shares no code with `mc`, whose work it checks."""

    def __init__(self, address: str, user: str = "admin", secret: str = PASSWORD) -> None:
        self.address, self.user, self.secret = address, user, secret

    def sign(self, method: str, path: str, query: str, headers: Facts) -> str:
        """Returns the header `Authorization` of Signature Version 4."""
        names = sorted(headers)
        lines = [f"{name}:{headers[name]}" for name in names]
        request = "\n".join([method, path, query, *lines, "", ";".join(names), headers["x-amz-content-sha256"]])
        scope = f"{headers['x-amz-date'][:8]}/us-east-1/s3/aws4_request"
        text = f"AWS4-HMAC-SHA256\n{headers['x-amz-date']}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"

        signature = f"AWS4{self.secret}".encode()
        for part in [*scope.split("/"), text]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        return f"AWS4-HMAC-SHA256 Credential={self.user}/{scope}, SignedHeaders={';'.join(names)}, Signature={signature.hex()}"

    def send(self, method: str, name: str, query: str = "", body: bytes = b"", extra: Mapping[str, str] | None = None) -> Response:
        """Sends a request for `BUCKET/KEY`. The parameters in `query` must be sorted."""
        path = quote(f"/{name}")
        headers = {
            "host": f"{self.address}:9000",
            "content-md5": base64.b64encode(hashlib.md5(body).digest()).decode(),
            "x-amz-content-sha256": hashlib.sha256(body).hexdigest(),
            "x-amz-date": time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()),
            **(extra or {}),
        }
        headers["authorization"] = self.sign(method, path, query, headers)

        with closing(http.client.HTTPConnection(self.address, 9000, timeout=120)) as connection:
            connection.request(method, f"{path}?{query}", body, headers)
            response = connection.getresponse()
            return Response(response.status, {name.lower(): value for name, value in response.getheaders()}, response.read())

    def get(self, name: str, query: str = "") -> Response:
        response = self.send("GET", name, query)
        assert response.status == 200, f"GET {name}?{query} at {self.address}: {response.body!r}"
        return response

    def put(self, name: str, headers: Mapping[str, str] | None = None) -> bytes:
        """Uploads an object with a new marker, and returns its content."""
        content = new_marker().encode() * 8
        response = self.send("PUT", name, body=content, extra=headers)
        assert response.status == 200, f"PUT {name} at {self.address}: {response.body!r}"
        return content

    def inventory(self) -> Inventory:
        found: Inventory = {}
        for bucket in BUCKETS:
            for setting in ("encryption", "versioning", "object-lock"):
                response = self.send("GET", bucket, f"{setting}=")
                assert response.status in (200, 404), response
                found[Version(bucket, "", setting)] = {"xml": response.body.decode() if response.status == 200 else ""}

            listing = ElementTree.fromstring(self.get(bucket, "versions=").body)
            for entry in listing.findall("{*}Version") + listing.findall("{*}DeleteMarker"):
                version = Version(bucket, entry.findtext("{*}Key", ""), entry.findtext("{*}VersionId", ""))
                found[version] = {name: entry.findtext(f"{{*}}{name}", "") for name in ("IsLatest", "LastModified", "StorageClass")}
                if entry.tag.endswith("Version"):
                    found[version] |= self.describe(version)
        return found

    def describe(self, version: Version) -> Facts:
        """Returns the headers of a version, which include its encryption and lock, its tags, and the hash of its content."""
        name = f"{version.bucket}/{version.key}"
        response = self.get(name, f"versionId={version.id}")
        facts = {header: value for header, value in response.headers.items() if not VOLATILE.fullmatch(header)}
        facts["content"] = hashlib.sha256(response.body).hexdigest()
        facts["tags"] = self.get(name, f"tagging=&versionId={version.id}").body.decode()
        return facts


def fill(client: Client) -> None:
    """Creates the buckets, with versions, delete markers, locks, odd names, and large objects that have several parts."""
    shell("mc mb --with-versioning store/versioned; mc mb --with-lock store/locked; mc mb store/own-key store/sse-s3 store/own-key/folder/")
    for name in ("versioned/changed", "versioned/deleted", "locked/changed", "locked/deleted"):
        for _ in range(4):
            client.put(name)
    shell("mc rm store/versioned/deleted store/locked/deleted")

    client.put("locked/held", {"x-amz-object-lock-legal-hold": "ON"})
    client.put("locked/retained", {"x-amz-object-lock-mode": "COMPLIANCE", "x-amz-object-lock-retain-until-date": "2099-01-01T00:00:00Z"})
    for name in ODD_NAMES:
        client.put(f"own-key/{name}")

    described = {
        "cache-control": "max-age=60",
        "content-disposition": "inline",
        "content-encoding": "identity",
        "content-type": "text/csv",
        "expires": "Thu, 01 Jan 2099 00:00:00 GMT",
        "x-amz-meta-author": "Alice",
        "x-amz-storage-class": "REDUCED_REDUNDANCY",
        "x-amz-tagging": "year=2026",
    }
    for bucket in BUCKETS:
        client.put(f"{bucket}/described", described)

    for bucket in ("versioned", "own-key"):
        Path("large").write_bytes(new_marker().encode().ljust(1 << 14) * (70 << 6))
        shell(f"mc cp --tags kind=video --attr Content-Type=video/mp4 large store/{bucket}/large")


def assert_same(found: Inventory, expected: Inventory) -> None:
    differences = [
        f"{version}: {dict(expected.get(version, {}).items() - found.get(version, {}).items())}"
        f" is now {dict(found.get(version, {}).items() - expected.get(version, {}).items())}"
        for version in sorted(found.keys() | expected.keys())
        if found.get(version) != expected.get(version)
    ]
    assert not differences, "\n".join(["the buckets have changed:", *differences])
