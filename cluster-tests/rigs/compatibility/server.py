"""Runs a `kes` program: its commands, and servers with their own directories and ports."""

import itertools
import json
import lzma
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from processes import TIMEOUT, Process, cluster_section

# The check has its own network, so all ports are free. Outgoing connections use ports from 32768 upwards.
PORTS = itertools.count(20000)

DIRECTORY_KEYSTORE = {"keystore": {"fs": {"path": "keys"}}}


def isolate(*options: str) -> None:
    """Restarts this script with its own network and a read-only file system, unless it is already isolated."""
    if not os.environ.get("KES_ISOLATED"):
        script = Path(__file__).resolve().parents[3] / "scripts/testing/isolate.sh"
        os.execv(script, [str(script), "--loopback", *options, sys.executable, *sys.argv])


class Program:
    """A released or new `kes` program. Without a `name`, reports call it by its version."""

    def __init__(self, name: str | None, path: Path) -> None:
        self.path = path
        self.name: str = name or re.findall(r"\d+\.\d+\.\d+", self.output(path.parent, "--version"))[0]

    def output(self, directory: Path, command: str) -> str:
        """Runs a command that needs no server and must succeed."""
        arguments = [str(self.path), *command.split()]
        return subprocess.check_output(arguments, cwd=directory, env={}, text=True, timeout=TIMEOUT)


def unpack(archive: Path, directory: Path) -> Program:
    """Decompresses the program COMMIT/kes.xz into `directory`."""
    path = directory / archive.parent.name
    path.write_bytes(lzma.decompress(archive.read_bytes()))
    path.chmod(0o700)
    return Program(None, path)


class Credentials:
    """The certificates, API keys and root key that all servers share."""

    def __init__(self, program: Program, directory: Path) -> None:
        directory.mkdir()
        self.directory = directory
        self.api_keys: dict[str, str] = {}
        self.identities: dict[str, str] = {}
        for name in ("server", "admin", "user", "other"):
            output = program.output(directory, f"identity new --key {name}.key --cert {name}.crt --ip 127.0.0.1 {name}")
            self.api_keys[name] = re.findall(r"kes:v1:\S+", output)[0]
            self.identities[name] = re.findall(r"[0-9a-f]{64}", output)[0]
        program.output(directory, "cluster root-key new --out root.key")


class Server(Process):
    """A server that can be restarted with another program or configuration."""

    def __init__(self, program: Program, credentials: Credentials, settings: dict[str, Any]) -> None:
        self.program, self.credentials, self.port = program, credentials, next(PORTS)
        self.url = f"https://127.0.0.1:{self.port}"
        self.directory = Path(tempfile.mkdtemp(dir=credentials.directory.parent))
        shutil.copytree(credentials.directory, self.directory, dirs_exist_ok=True)
        super().__init__(self.directory / "server.log")
        self.config: dict[str, Any] = {
            "version": "v1",
            "address": f"127.0.0.1:{self.port}",
            "admin": {"identity": credentials.identities["admin"]},
            "tls": {"key": "server.key", "cert": "server.crt"},
            "policy": {"user": {"allow": ["/v1/key/*"], "identities": [credentials.identities["user"]]}},
            "transit": {"enabled": True},
            "aws_kms": {"enabled": True},
            **settings,
        }

    def start(self) -> None:
        (self.directory / "config.yml").write_text(json.dumps(self.config, indent=2))
        self.start_server(self.program.path, "config.yml")


def cluster_node(name: str = "node1", *, joins: bool = False, **more: object) -> dict[str, Any]:
    """Returns the settings of a cluster of one node, or of a node that waits to join a cluster."""
    address = f"127.0.0.1:{next(PORTS)}"
    section = cluster_section(name, {name: address}, "data")
    if joins:
        del section["members"]
        section["advertise"] = address
    return {"cluster": section | more}
