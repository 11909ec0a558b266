"""One run of a scenario: its servers, and the outcomes of its cases."""

from collections import Counter
from typing import Any

from client import Client
from outcome import Outcome
from processes import wait_for
from server import Credentials, Program, Server


class Recording:
    """Starts servers with `program`. A scenario with an upgrade continues with `successor`."""

    def __init__(self, credentials: Credentials, program: Program, successor: Program) -> None:
        self.credentials, self.program, self.successor = credentials, program, successor
        self.outcomes: dict[str, Outcome] = {}
        self.repetitions: Counter[str] = Counter()
        self.servers: list[Server] = []

    def record(self, name: str, outcome: Outcome) -> Outcome:
        self.repetitions[name] += 1
        count = self.repetitions[name]
        self.outcomes[name if count == 1 else f"{name} #{count}"] = outcome
        return outcome

    def prepare(self, settings: dict[str, Any]) -> Client:
        """Creates the directory of a server without starting the server."""
        self.servers.append(Server(self.program, self.credentials, settings))
        return Client(self.servers[-1], self.record)

    def serve(self, settings: dict[str, Any]) -> Client:
        """Starts a new server, and waits until all its features are available."""
        client = self.prepare(settings)
        start(client)
        wait_until_ready(client)
        if "cluster" in settings:
            wait_for("the feature level", lambda: has_highest_level(client))
        if client.server.config.get("aws_kms"):
            client.fetch_aws_secret()
        return client

    def close(self) -> None:
        for server in self.servers:
            server.kill()


def start(client: Client) -> None:
    client.server.start()
    wait_for_port(client)


def wait_for_port(client: Client) -> None:
    wait_for("the server's port", lambda: client.send("GET /version").ok)


def stop(client: Client) -> None:
    client.disconnect()
    client.server.stop()


def restart(client: Client, program: Program) -> None:
    stop(client)
    client.server.program = program
    start(client)
    wait_until_ready(client)


def wait_until_ready(client: Client) -> None:
    wait_for("a ready server", lambda: client.send("GET /v1/ready").ok and client.send("GET /v1/key/list/*").ok)


def has_highest_level(client: Client) -> bool:
    status = client.send("GET /v1/cluster/status")
    return status.ok and status.get("members", 0, "level") == status.get("level")
