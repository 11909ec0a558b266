"""Runs SeaweedFS with its S3 API on the loopback interface."""

import json
import os
import subprocess
import time
import urllib.request
from importlib import import_module
from pathlib import Path
from typing import Any

# Limit of each wait in seconds. It only guards against hangs.
TIMEOUT = 240

ACCESS_KEY, SECRET_KEY = "checkaccess", "checksecretchecksecret"
SERVICES = ("master", "volume", "filer", "s3")


class Weed:
    """One SeaweedFS process. The caller must have its own network, so that the ports are free."""

    def __init__(self, program: Path, directory: Path) -> None:
        self.program, self.directory = program, directory
        self.data, self.log = directory / "data", directory / "weed.log"
        self.data.mkdir()
        self.process: subprocess.Popen[bytes] | None = None
        # Concurrent runs need different ports even in separate networks: SeaweedFS names sockets in /tmp after them.
        first = 10000 + os.getpid() % 1000 * 10
        self.ports = {service: first + index for index, service in enumerate(SERVICES)}
        self.grpc_ports = {service: port + len(SERVICES) for service, port in self.ports.items()}

    def url(self, service: str) -> str:
        return f"http://127.0.0.1:{self.ports[service]}"

    def start(self, kms: dict[str, str]) -> None:
        """Starts or restarts SeaweedFS with the settings of a KMS provider. A restart empties its cache of data keys."""
        self.kill()
        credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
        config = {
            "identities": [{"name": "check", "actions": ["Admin", "Read", "Write", "List"], "credentials": credentials}],
            "kms": {"default_provider": "checked", "providers": {"checked": kms}},
        }
        (self.directory / "s3.json").write_text(json.dumps(config))
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.command(), cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        deadline = time.monotonic() + TIMEOUT
        while not self.is_ready():
            if self.process.poll() is not None:
                raise RuntimeError("SeaweedFS has exited during its start")
            if time.monotonic() > deadline:
                raise TimeoutError("timed out waiting for SeaweedFS")
            time.sleep(0.1)

    def command(self) -> list[str]:
        # Use `weed server`, because `weed mini` opens its admin ports on every interface.
        command = [
            str(self.program), "-logtostderr=true", "server", f"-dir={self.data}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
            "-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=64", "-master.electionTimeout=1s",
            "-volume.max=20", "-volume.preStopSeconds=0", "-filer", f"-filer.localSocket={self.directory}/filer.sock",
            "-s3", f"-s3.config={self.directory}/s3.json", f"-s3.localSocket={self.directory}/s3.sock", "-s3.port.iceberg=0",
        ]
        for service in SERVICES:
            command += [f"-{service}.port={self.ports[service]}", f"-{service}.port.grpc={self.grpc_ports[service]}"]
        return command

    def is_ready(self) -> bool:
        """Returns whether the S3 API responds, and the master knows the volume server."""
        try:
            urllib.request.urlopen(f"{self.url('s3')}/healthz", timeout=10).close()
            with urllib.request.urlopen(f"{self.url('master')}/dir/status", timeout=10) as response:
                return bool(json.load(response)["Topology"].get("DataCenters"))
        except OSError:
            return False

    def kill(self) -> None:
        """Kills SeaweedFS, whose graceful shutdown can take 30 s, and removes the sockets that it leaves behind."""
        if self.process:
            self.process.kill()
            self.process.wait()
            for service, port in self.grpc_ports.items():
                Path(f"/tmp/seaweedfs-{service}-grpc-{port}.sock").unlink(missing_ok=True)


class Bucket:
    """An S3 client for one bucket. It never retries, because a retry would hide a failure of the key server."""

    def __init__(self, weed: Weed, name: str) -> None:
        # These modules are not available when the types are checked.
        boto3, botocore = import_module("boto3"), import_module("botocore.config")
        config = botocore.Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}, read_timeout=TIMEOUT)
        self.name = name
        self.s3 = boto3.client(
            "s3", endpoint_url=weed.url("s3"), region_name="us-east-1", config=config,
            aws_access_key_id=ACCESS_KEY, aws_secret_access_key=SECRET_KEY,
        )

    def call(self, operation: str, **arguments: object) -> dict[str, Any]:
        return dict(getattr(self.s3, operation)(Bucket=self.name, **arguments))

    def verify(self, name: str, body: bytes, *, encrypted: bool = True) -> None:
        response = self.call("get_object", Key=name)
        assert response["Body"].read() == body, f"{name} differs from what was written"
        assert not encrypted or response.get("ServerSideEncryption") == "aws:kms", f"{name} is not marked as encrypted"
