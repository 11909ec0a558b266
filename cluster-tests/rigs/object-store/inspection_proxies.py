#!/usr/bin/env python3
"""Checks that `kes diagnose --store` doesn't pass if a proxy breaks one of its requests, or answers from a cache.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import http.client
import re
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import product
from pathlib import Path

from machines import Service, attempt, shell, succeeds
from processes import wait_for
from store_report import PORT, Report, Site, alias_url, bucket_with_key, client, finish_set_up, restart, run_steps, running_site

CONSOLE_PORT = 9001
NGINX_PORT = 8000

# A pattern for each request of the check, and the part that needs it. Either of two requests can show the servers.
REQUESTS = {
    r"/minio/kms/v1/status": "key_server",
    r"/minio/kms/v1/key/status": "keys_in_store",
    r"/minio/(health|admin/v3/info)": "log",
    r"/minio/admin/v3/log": "log",
    r"/\?": "rules",
    r"/rule\?encryption": "rules",
    r"/rule\?versions": "objects",
    r"/rule/object": "objects",
}

# The status and the body that replace MinIO's response.
RESPONSES = {
    "denied": (403, b"<Error><Code>AccessDenied</Code><Message>Access Denied.</Message></Error>"),
    "forbidden": (403, b"<html>Forbidden</html>"),
    "missing": (404, b"<html>Not Found</html>"),
    "failed": (500, b""),
    "unavailable": (502, b"<html>Bad Gateway</html>"),
    "login page": (200, b"<html>\n <body>Sign in</body>\n</html>"),
    "empty": (200, b""),
}
FAULTS = (*RESPONSES, "cut off", "closed")


@contextmanager
def faulty_proxy(pattern: str, fault: str, paths: set[str]) -> Iterator[int]:
    """Provides the port of a proxy that breaks the requests that match `pattern`. Adds the path of each request to `paths`."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            paths.add(self.path)
            is_faulty = bool(re.match(pattern, self.path))
            if is_faulty and fault in RESPONSES:
                self.respond(*RESPONSES[fault])
            elif not is_faulty or fault == "cut off":
                # Ignore the error: the client closes the connection of the log, which never ends.
                with suppress(ConnectionError):
                    self.forward(is_faulty)

        def respond(self, status: int, body: bytes) -> None:
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(body)

        def forward(self, is_cut_off: bool) -> None:
            with closing(http.client.HTTPConnection("127.0.0.1", PORT, timeout=60)) as connection:
                connection.request("GET", self.path, headers=dict(self.headers.items()))
                response = connection.getresponse()

                # Like nginx, the proxy hides the header `Server`.
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    if re.match("etag|x-amz" if is_cut_off else "etag|x-amz|x-minio", name, re.IGNORECASE):
                        self.send_header(name, value)
                self.end_headers()

                if is_cut_off:
                    chunk = response.read1()
                    self.wfile.write(chunk[: len(chunk) * 2 // 3])
                    return
                while chunk := response.read1():
                    self.wfile.write(chunk)

    class Server(ThreadingHTTPServer):
        request_queue_size = 64

    with Server(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server.server_address[1]
        server.shutdown()


def broken_requests(_: Site) -> None:
    """Each request is denied, fails or is garbled in turn, in a sample and in a scan."""
    finish_set_up()
    client.put("rule/object")
    paths: set[str] = set()

    def check(pattern: str, fault: str, flags: str) -> Report:
        with faulty_proxy(pattern, fault, paths) as port:
            return Report(f"proxied {flags}", before=f"MC_HOST_proxied={alias_url(port)}")

    def expect_gap(case: tuple[str, str, str]) -> None:
        pattern, fault, flags = case
        report = check(pattern, fault, flags if REQUESTS[pattern] == "log" else f"{flags} --skip-log")
        assert report.checks[REQUESTS[pattern]] == "not_checked", (case, report.checks, report.problems)
        assert report.problems and all("could not check" in finding["message"] for finding in report.problems), (case, report.problems)

    assert set(check("none", "", "").expect().checks.values()) == {"passed"}
    cases = list(product(REQUESTS, FAULTS, ["", "--all-objects"]))
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(expect_gap, cases))
    print(f"{len(cases)} broken requests were reported")

    # The table must have every kind of request. The bucket `auto` gets the same ones as `rule`.
    unknown = [path for path in paths if not any(re.match(pattern, path.replace("/auto", "/rule")) for pattern in REQUESTS)]
    assert not unknown, unknown


@contextmanager
def nginx(locations: str) -> Iterator[None]:
    """Runs nginx in front of the store, with the alias `proxied`."""
    folders = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    Path("nginx.conf").write_text(f"""daemon off; master_process off; user root; pid nginx.pid; events {{}}
        http {{
            access_log off; {folders} proxy_cache_path cache keys_zone=cache:1m;
            server {{ listen 127.0.0.1:{NGINX_PORT}; proxy_set_header Host $http_host; {locations} }}
        }}""")
    proxy = Service("nginx")
    proxy.run('exec nginx -p "$PWD" -c nginx.conf -e stderr')
    wait_for("nginx", lambda: succeeds(f"curl http://127.0.0.1:{NGINX_PORT}"))
    yield
    proxy.stop()


def proxied(arguments: str = "") -> Report:
    return Report(f"proxied{arguments}", before=f"MC_HOST_proxied={alias_url(NGINX_PORT)}")


def console(site: Site) -> None:
    """nginx sends /minio/ to the console, or to the API without that prefix. The advice repairs the first."""
    restart(site.store, f"export MINIO_BROWSER=on MINIO_CONSOLE_ADDRESS=127.0.0.1:{CONSOLE_PORT}")
    wait_for("the console", lambda: succeeds(f"curl http://127.0.0.1:{CONSOLE_PORT}"))
    api = f"proxy_pass http://127.0.0.1:{PORT};"

    for port, advice in [(CONSOLE_PORT, "API port"), (PORT, "a proxy changes the request")]:
        with nginx(f"location / {{ {api} }} location /minio/ {{ proxy_pass http://127.0.0.1:{port}/; }}"):
            for arguments in ("", "/rule --all-objects"):
                report = proxied(arguments).expect("store_not_checked")
                assert advice in report.finding("store_not_checked")["action"], report.problems
                assert report.checks["key_server"] == report.checks["log"] == "not_checked"

    repaired = f"location ~ ^/minio/(admin|health|kms)/ {{ {api} }}"
    with nginx(f"location / {{ {api} }} location /minio/ {{ proxy_pass http://127.0.0.1:{CONSOLE_PORT}/; }} {repaired}"):
        assert proxied().expect().store["address"] == f"http://127.0.0.1:{NGINX_PORT}"


def cache(_: Site) -> None:
    """A cache drops the header `Range`. It must neither keep the objects, nor hide that they have become unreadable."""
    bucket_with_key("cached")
    content = client.put("cached/object")

    with nginx(f"location / {{ proxy_pass http://127.0.0.1:{PORT}; proxy_cache cache; proxy_cache_valid any 1h; }}"):
        assert proxied("/cached --all-objects").expect().counts() == {"encrypted": 1}
        assert attempt(f"grep -r {content.decode()} cache").returncode == 1

        shell("kes key disable minio-cached")
        proxied("/cached --all-objects").expect("store_key_unusable", "unreadable_objects")


if __name__ == "__main__":
    with running_site(__doc__) as running:
        run_steps(running, broken_requests, console, cache)
