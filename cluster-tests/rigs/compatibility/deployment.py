"""Runs the servers whose configuration files and data are in the archive of a release."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from connection import Connection
from outcome import Json, Outcome
from processes import TIMEOUT, Process, repeat, wait_for
from server import Program
from signature import signed_headers

# API port of each server. The cluster port is the next one. The archives contain these ports, so they can't change.
PORTS = {"fs": 27401, "encryptedfs": 27402, "lone": 27403, "node1": 27411, "node2": 27421, "node3": 27431, "joiner": 27441}
# Servers that run alone: two with key directories, and a cluster of one node.
SINGLE_SERVERS = ("fs", "encryptedfs", "lone")
MEMBERS = ("node1", "node2", "node3")
# An empty node that joins one of the clusters.
JOINER = "joiner"


class Failure(Exception):
    """A check has failed."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


class Node(Process):
    """One server, and the admin's client for it. All servers share one directory."""

    def __init__(self, program: Program, directory: Path, name: str) -> None:
        self.program, self.directory, self.name = program, directory, name
        super().__init__(directory / f"{name}.log")
        self.address = f"127.0.0.1:{PORTS[name]}"
        self.connection = self.connect()

    def start(self, **variables: str) -> None:
        self.start_server(self.program.path, f"{self.name}.yml", **variables)

    def wait_until_ready(self) -> None:
        wait_for(f"{self.name} to be ready", lambda: self.send("GET /v1/ready").ok)

    def admit(self, node: "Node") -> None:
        request = {"name": node.name, "address": f"127.0.0.1:{PORTS[node.name] + 1}", "learner": True}
        outcome = repeat(lambda: self.send("POST /v1/cluster/join", request), lambda outcome: outcome.ok or not node.is_running())
        node.check_running()
        self.require(outcome.ok, f"{node.name} cannot join: {outcome.body!r}")

    def stop(self) -> None:
        self.connection.close()
        super().stop()

    def connect(self, certificate: str | None = "admin") -> Connection:
        return Connection(PORTS[self.name], self.directory, certificate)

    def send(self, route: str, body: object = None) -> Outcome:
        self.check_running()
        return self.connection.send(route, None if body is None else json.dumps(body).encode(), {})

    def call(self, route: str, body: object = None) -> Json:
        """Sends a request that must succeed, and returns the response body."""
        outcome = self.send(route, body)
        self.require(outcome.ok, f"{route}: {outcome.status} {outcome.body!r}")
        return outcome.json()

    def aws(self, credentials: list[str], operation: str, **fields: object) -> Outcome:
        """Sends an AWS KMS request. `credentials` holds the access key and the secret."""
        body, connection = json.dumps(fields).encode(), self.connect(None)
        outcome = connection.send("POST /", body, signed_headers(self.address, operation, body, *credentials))
        connection.close()
        return outcome

    def command(self, line: str) -> str:
        """Runs a command that must succeed, and returns its output."""
        credentials = {"KES_CLIENT_KEY": "admin.key", "KES_CLIENT_CERT": "admin.crt", "SSL_CERT_FILE": "server.crt"}
        result = subprocess.run(
            [str(self.program.path), *line.split()],
            cwd=self.directory,
            env=credentials | {"KES_SERVER": f"https://{self.address}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            timeout=TIMEOUT,
        )
        self.require(result.returncode == 0, f"kes {line}: {result.stderr or result.stdout}")
        return result.stdout

    def require(self, condition: object, problem: str) -> None:
        require(condition, f"{self.name}: {problem}")


@contextmanager
def running(program: Program, directory: Path, *names: str) -> Iterator[list[Node]]:
    """Starts the servers, waits until they are ready, and stops them at the end of the block. The first one admits `JOINER`."""
    nodes = [Node(program, directory, name) for name in names]
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            if node.name == JOINER:
                nodes[0].admit(node)
            node.wait_until_ready()
        yield nodes
        for node in nodes:
            node.stop()
    finally:
        for node in nodes:
            node.kill()
