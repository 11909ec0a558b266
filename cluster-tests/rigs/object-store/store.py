"""A real MinIO, and S3 clients that never retry."""

import http.client
import os
import re
import threading
import time
import uuid
from collections.abc import Iterable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from machines import OWN_ADDRESS, Service, shell, succeeds
from processes import wait_for

GRANT = "kes key create --if-missing minio-default && kes access grant minio --keys 'minio-*' --preset object-store"
AT_SIDECAR = "cd minio-access; curl -fsS --cacert sidecar.crt --cert client.crt --key client.key https://127.0.0.1:7370"
FIRST_PORT = 9001

# What MinIO's documentation for KES lets MinIO do.
KES_RULES = ["/v1/key/create/*", "/v1/key/generate/*", "/v1/key/decrypt/*", "/v1/key/list/*", "/v1/status"]

# The bucket `auto` relies on MINIO_KMS_AUTO_ENCRYPTION. The bucket `rule` has its own encryption rule.
BUCKETS = ("auto", "rule")


def request(method: str, path: str, body: bytes | None = None, port: int = FIRST_PORT, key: str | None = None) -> bytes:
    """Sends an anonymous request, and returns the response body. Raises OSError unless it succeeds."""
    headers = {"X-Amz-Server-Side-Encryption": "aws:kms", "X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id": key} if key else {}
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        content = response.read()

    if response.status != 200:
        raise OSError(f"{method} {path}: {response.status} {content[:400]!r}")
    return content


def put_if_connected(path: str, body: bytes, port: int) -> bool:
    """Writes an object. Returns False if the process has not reached the disks of the others yet, which its health check ignores."""
    try:
        request("PUT", path, body, port)
    except OSError as error:
        if "<Code>SlowDownWrite</Code>" in str(error):
            return False
        raise
    return True


def is_healthy(port: int) -> bool:
    with suppress(OSError):
        request("GET", "/minio/health/cluster", port=port)
        return True
    return False


def assert_readable(diagnosis: str) -> None:
    """Checks the output of `kes diagnose --store` for a MinIO that may have plain text, and may lack rules and protection."""
    problems = re.findall(r"^(?:critical|warning) +(.*)", diagnosis, re.MULTILINE)
    assert "MinIO uses the key server" in diagnosis, diagnosis
    assert all(re.search("plain text|not protected", problem) for problem in problems), diagnosis


class Sidecar(Service):
    """Grants MinIO access through a sidecar, and runs that sidecar."""

    def __init__(self) -> None:
        super().__init__("sidecar")
        shell(f"{GRANT} --sidecar")
        self.restart()
        self.until_ready()

    def restart(self) -> None:
        self.kill()
        self.run("exec kes sidecar minio-access")
        wait_for("the sidecar's port", lambda: succeeds(f"{AT_SIDECAR}/version"))

    def until_ready(self) -> None:
        wait_for("the sidecar to be ready", lambda: succeeds(f"{AT_SIDECAR}/v1/ready"))

    def hedges(self) -> int:
        return int(shell(f"{AT_SIDECAR}/v1/metrics | sed -n 's/^kes_keystore_hedges_total //p'"))


class Store:
    """A MinIO of one or four processes, which read their variables from the shell file `settings`."""

    def __init__(self, size: int = 1, settings: str = "minio-access/env", first_port: int = FIRST_PORT) -> None:
        self.processes = {port: Service(f"minio{port}") for port in range(first_port, first_port + size)}
        self.settings = settings
        self.objects: dict[str, bytes] = {}
        for port in self.processes:
            for user in ("admin", "alice"):
                os.environ[f"MC_HOST_{user}{port}"] = f"http://{user}:test-password@127.0.0.1:{port}"

        assert self.start(), "MinIO has exited"
        alias = f"admin{first_port}"
        wait_for("a new user", lambda: succeeds(f"mc admin user add {alias} alice test-password"))
        shell(f"""mc admin policy attach {alias} readwrite --user alice
            for bucket in {" ".join(BUCKETS)}; do mc mb {alias}/$bucket; mc anonymous set public {alias}/$bucket; done
            mc encrypt set sse-kms minio-default {alias}/rule""")

    def start(self) -> bool:
        """Starts the processes that don't run, as a service manager does. Returns False if one exits."""
        self.start_processes()
        wait_for("MinIO to start or exit", lambda: self.has_exited() or all(map(is_healthy, self.processes)))
        return not self.has_exited()

    def start_processes(self) -> None:
        disks = [f"http://{OWN_ADDRESS}:{port}$PWD/disk{port}" for port in self.processes]
        for port, process in self.processes.items():
            if not process.is_running():
                # With CI=1, a distributed MinIO accepts directories on the system disk.
                process.run(f"""export CI=1 MINIO_UPDATE=off MINIO_BROWSER=off MINIO_KMS_AUTO_ENCRYPTION=on
                    export MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD=test-password
                    . ./{self.settings}
                    exec minio server --address :{port} {" ".join(disks) if len(disks) > 1 else f"disk{port}"}""")

    def has_exited(self) -> bool:
        return not all(process.is_running() for process in self.processes.values())

    def restart(self) -> bool:
        for process in self.processes.values():
            process.kill()
        return self.start()

    def write_marked(self, bucket: str, port: int) -> None:
        """Writes an object, and checks that its text is on no disk."""
        path = f"/{bucket}/{uuid.uuid4().hex}"
        mark = uuid.uuid4().hex.encode()
        wait_for("MinIO to connect to its disks", partial(put_if_connected, path, mark * 8, port))
        self.objects[path] = mark * 8

        files = [file for file in Path().glob(f"disk*{path}/**/*") if file.is_file()]
        assert files, f"{path} is on no disk"
        assert not any(mark in file.read_bytes() for file in files), f"{path} is stored in plain text"

    def check(self) -> None:
        """Checks that each process encrypts new objects, reads all earlier ones, and knows its user."""
        for port in self.processes:
            for bucket in BUCKETS:
                self.write_marked(bucket, port)
            for path, content in self.objects.items():
                assert request("GET", path, port=port) == content, f"{path} has changed"
            # MinIO loads its users in the background. If that fails, it tries again only after minutes.
            wait_for("the user to have access", partial(succeeds, f"mc ls alice{port}"), seconds=30)


class Load:
    """Starts GETs and PUTs at a fixed rate, whether or not the earlier ones have ended. Each PUT uses the next of `keys`, if any."""

    def __init__(self, per_second: int = 20, port: int = FIRST_PORT, keys: Iterable[str] = ()) -> None:
        self.port = port
        self.keys = iter(keys)
        self.durations: list[float] = []
        self.errors: list[str] = []
        self.ended = threading.Event()

        request("PUT", "/auto/hello", b"hello", port)
        self.pacer = threading.Thread(target=self.pace, args=[1 / per_second], daemon=True)
        self.pacer.start()

    def pace(self, pause: float) -> None:
        threads: list[threading.Thread] = []
        while not self.ended.wait(pause):
            threads.append(threading.Thread(target=self.send, args=[len(threads)], daemon=True))
            threads[-1].start()

        for thread in threads:
            thread.join()

    def send(self, number: int) -> None:
        began = time.monotonic()
        try:
            if number % 2:
                request("PUT", f"/auto/load-{number}", b"hello", self.port, next(self.keys, None))
            elif request("GET", "/auto/hello", port=self.port) != b"hello":
                self.errors.append("wrong content")
        except (OSError, http.client.HTTPException) as error:
            self.errors.append(repr(error))
        self.durations.append(time.monotonic() - began)

    def until_more_requests(self, count: int) -> None:
        wanted = len(self.durations) + count
        wait_for("S3 requests", lambda: len(self.durations) >= wanted)

    def finish(self) -> str:
        """Waits for the open requests, and returns a summary."""
        self.ended.set()
        self.pacer.join()
        summary = f"{len(self.errors)} of {len(self.durations)} requests failed, and the longest took {max(self.durations):.2f} s"
        return "; ".join([summary, *self.errors[:1]])
