"""Sends requests and commands to one server, and records each outcome as a case."""

import json
import os
import re
import subprocess
import threading
from collections.abc import Callable

from connection import Connection
from outcome import MISSING, Outcome
from processes import TIMEOUT, repeat, wait_for
from server import Server
from signature import signed_headers


def case_name(request: str, body: object = None) -> str:
    """Names a case after its request, without the IDs, ciphertexts and addresses that differ between runs."""
    name = re.sub(r"[0-9a-f]{32,}|(?<= )[^/ ]\S{31,}|(?<= )/(?!v1/)\S{31,}", "*", request)
    if isinstance(body, dict):
        name += " " + re.sub(r'"[^" ]{32,}"', '"*"', json.dumps(body))
    return re.sub(r"127\.0\.0\.1:\d+", "*", name)


class Client:
    """Client of all three APIs and of the command line. A `note` is added to the name of the case."""

    def __init__(self, server: Server, record: Callable[[str, Outcome], Outcome]) -> None:
        self.server, self.record, self.port = server, record, server.port
        self.identities, self.api_keys = server.credentials.identities, server.credentials.api_keys
        # Name of the credentials that requests and commands use.
        self.caller = "admin"
        self.aws_secret = MISSING
        self.connections: dict[tuple[int, str | None], Connection] = {}

    def kes(self, route: str, body: object = None, note: str = "") -> Outcome:
        outcome = self.when_available(lambda: self.send(route, body))
        return self.record(case_name(route, body) + note, outcome)

    def vault(self, route: str, body: object = None, note: str = "", headers: dict[str, str] | None = None) -> Outcome:
        """Sends the caller's token without a certificate. With `headers`, sends these and the certificate instead."""
        sent = {"X-Vault-Token": self.api_keys[self.caller], "User-Agent": "check"} if headers is None else headers
        outcome = self.when_available(lambda: self.send(route, body, sent, certificate=headers is not None))
        return self.record(case_name(route, body) + note, outcome)

    def aws(self, operation: str, body: object, note: str = "") -> Outcome:
        data = json.dumps(body).encode()
        headers = signed_headers(f"127.0.0.1:{self.port}", operation, data, self.identities[self.caller], self.aws_secret)
        outcome = self.when_available(lambda: self.send("POST /", data, headers, certificate=False))
        outcome.route = operation
        return self.record(case_name(operation, body) + note, outcome)

    def command(self, line: str, note: str = "", stdin: int = subprocess.DEVNULL) -> Outcome:
        return self.record(case_name(f"kes {line}") + note, self.run(line, stdin))

    def endless_command(self, line: str) -> Outcome:
        """Records the first line of output of a command that runs until it is interrupted."""
        with self.spawn(line, subprocess.DEVNULL) as process:
            assert process.stdout
            timer = threading.Timer(TIMEOUT, process.kill)
            timer.start()
            output = process.stdout.readline()
            timer.cancel()
            process.kill()
        return self.record(f"kes {line}", Outcome(bool(output), 0, output))

    def fetch_aws_secret(self) -> None:
        # The server creates the key from which it derives the secrets after it has become ready.
        wait_for("the key of AWS clients", lambda: self.send("GET /v1/key/describe/aws-kms-clients").ok)
        output = self.command(f"identity aws {self.identities[self.caller]}").body.decode()
        self.aws_secret = next(iter(re.findall(r"AWS_SECRET_ACCESS_KEY=(\S+)", output)), MISSING)

    def send(self, route: str, body: object = None, headers: dict[str, str] | None = None, certificate: bool = True) -> Outcome:
        """Sends one request without recording it."""
        self.server.check_running()
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        name = self.caller if certificate else None
        if (self.port, name) not in self.connections:
            self.connections[self.port, name] = Connection(self.port, self.server.directory, name)
        return self.connections[self.port, name].send(route, data, headers or {})

    def disconnect(self) -> None:
        for connection in self.connections.values():
            connection.close()

    def run(self, line: str, stdin: int = subprocess.DEVNULL) -> Outcome:
        """Runs one command without recording it."""
        with self.spawn(line, stdin) as process:
            try:
                output, errors = process.communicate(timeout=TIMEOUT)
            finally:
                process.kill()
        return Outcome(process.returncode == 0, process.returncode, output + (errors or b"") if process.returncode else output)

    def spawn(self, line: str, stdin: int) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [str(self.server.program.path), *line.split()],
            cwd=self.server.directory,
            env={"KES_SERVER": self.server.url, "KES_API_KEY": self.api_keys[self.caller], "SSL_CERT_FILE": "server.crt"},
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=stdin if os.isatty(stdin) else subprocess.PIPE,
        )

    @staticmethod
    def when_available(send: Callable[[], Outcome]) -> Outcome:
        """Repeats a request while the server reports that it is temporarily unavailable."""
        return repeat(send, lambda outcome: outcome.status != 503)
