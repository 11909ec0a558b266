"""A loopback server that assigns each request to an operation, records it, and responds to it."""

import json
import re
import ssl
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl

from fixtures import HTTP_PORT, HTTPS_PORT


@dataclass
class Request:
    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes
    # Name of the secret or object in the path. It is empty if the route has no `{name}`.
    name: str = ""

    def json(self) -> dict[str, Any]:
        return dict(json.loads(self.body))


@dataclass
class Response:
    # A dictionary is sent as JSON.
    body: dict[str, Any] | bytes = b""
    status: int = 200
    headers: dict[str, str] = field(default_factory=dict)


Responder = Callable[[Request], Response]
Condition = Callable[[Request], bool]
# Requests by the name of their operation.
Recording = dict[str, list[Request]]


@dataclass
class Route:
    operation: str
    # Method and path. `{name}` matches the name of a secret or object.
    template: str
    condition: Condition
    respond: Responder

    def match(self, request: Request) -> Request | None:
        """Returns the request with `{name}` in its path, or None if the request belongs to another route."""
        pattern = re.escape(self.template).replace(r"\{name\}", "(?P<name>[^/:]+)")
        found = re.fullmatch(f"{pattern}(?P<slash>/?)", f"{request.method} {request.path}")
        if not found or not self.condition(request):
            return None
        return replace(request, path=self.template.split()[1] + found["slash"], name=found.groupdict().get("name", ""))


class Recorder:
    """Serves HTTPS for the APIs and HTTP for the metadata services, until the process exits."""

    def __init__(self, routes: list[Route]) -> None:
        self.routes, self.lock = routes, threading.Lock()
        self.recording: Recording = {}
        plain, secure = Server(HTTP_PORT, self.respond), Server(HTTPS_PORT, self.respond)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain("server.crt", "server.key")
        secure.socket = tls.wrap_socket(secure.socket, server_side=True, do_handshake_on_connect=False)
        for server in (plain, secure):
            threading.Thread(target=server.serve_forever, daemon=True).start()

    def respond(self, request: Request) -> Response:
        with self.lock:
            for route in self.routes:
                if matched := route.match(request):
                    self.recording.setdefault(route.operation, []).append(matched)
                    return route.respond(matched)
            operation = f"{request.method} {request.path} {request.headers.get('x-amz-target', '')}".strip()
            self.recording.setdefault(operation, []).append(request)
            print(f"services.py has no route for {operation}", file=sys.stderr)
            return Response(status=400)

    def take(self) -> Recording:
        """Returns the requests that were recorded since the previous call."""
        with self.lock:
            recording, self.recording = self.recording, {}
            return recording


class Server(ThreadingHTTPServer):
    def __init__(self, port: int, respond: Responder) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.respond = respond


class Handler(BaseHTTPRequestHandler):
    server: Server
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self) -> None:
        path, _, query = self.path.partition("?")
        headers = {name.lower(): ",".join(self.headers.get_all(name, [])) for name in self.headers}
        length = int(headers.get("content-length", 0))
        parameters = dict(parse_qsl(query, keep_blank_values=True))
        response = self.server.respond(Request(self.command, path, parameters, headers, self.rfile.read(length)))

        self.send_response(response.status)
        body = response.body
        if isinstance(body, dict):
            body = json.dumps(body).encode()
            self.send_header("Content-Type", "application/json")
        for name, value in {"Content-Length": str(len(body)), **response.headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_POST = do_PATCH = do_DELETE = serve

    def handle(self) -> None:
        try:
            super().handle()
        except (ConnectionError, ssl.SSLEOFError):
            pass  # Ignore the error: a client has exited with an open connection.

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Disables the access log."""
