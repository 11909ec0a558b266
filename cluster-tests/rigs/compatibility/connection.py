"""An HTTPS connection that stays open, because handshakes would take most of the check's processor time."""

import http.client
import select
import ssl
from pathlib import Path

from outcome import Outcome
from processes import TIMEOUT

# Routes whose responses never end.
STREAMS = ("/v1/log/audit", "/v1/log/error")


class Connection:
    def __init__(self, port: int, directory: Path, certificate: str | None) -> None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(directory / "server.crt")
        if certificate:
            context.load_cert_chain(directory / f"{certificate}.crt", directory / f"{certificate}.key")
        self.https = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=TIMEOUT)

    def send(self, route: str, body: bytes | None, headers: dict[str, str]) -> Outcome:
        """Sends a request, and reconnects if the server has closed the connection since the previous request."""
        is_reused = self.https.sock is not None
        outcome = self.send_once(route, body, headers)
        return self.send_once(route, body, headers) if is_reused and outcome.status == 0 else outcome

    def send_once(self, route: str, body: bytes | None, headers: dict[str, str]) -> Outcome:
        """Sends a request. The status is 0 if the server is unreachable."""
        method, path = route.split()
        try:
            self.https.request(method, path, body, headers)
            with self.https.getresponse() as response:
                if path in STREAMS:
                    response.close()
                    self.close()
                return Outcome(response.status < 300, response.status, response.read(), route)
        except (OSError, http.client.HTTPException) as error:
            self.close()
            return Outcome(False, 0, repr(error).encode(), route)

    def drop_if_closed(self) -> None:
        """Drops an idle connection that the server has closed, as the connection pools of real clients do."""
        if self.https.sock is not None and select.select([self.https.sock], [], [], 0)[0]:
            self.close()

    def close(self) -> None:
        self.https.close()
