# mypy: ignore-errors
"""A three-node cluster with audit logs, clients and its own Prometheus, on the loopback interface."""

import contextlib
import http.client
import itertools
import json
import os
import shutil
import ssl
import subprocess
import tempfile
import threading
from collections.abc import Callable
from pathlib import Path

from processes import Process, cluster_section, wait_for

NODES = ("node1", "node2", "node3")
PORTS = itertools.count(20000)
RULES = Path(__file__).resolve().parents[3] / "scripts/prometheus/alerts.yml"


class Stage(contextlib.ExitStack):
    """Owns the files, mounts, processes and threads of one incident, and releases them at the end of a `with` block."""

    def __init__(self, program: str) -> None:
        super().__init__()
        assert os.environ.get("KES_ISOLATED"), "run cluster-tests/rigs/incidents/run.sh"
        self.program = program
        self.home = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.ports = {name: next(PORTS) for name in (*NODES, "prometheus")}
        self.members = {name: f"127.0.0.1:{next(PORTS)}" for name in NODES}
        self.processes = {name: Process(self.home / f"{name}.log") for name in self.ports}
        self.threads: list[threading.Thread] = []
        self.is_over = threading.Event()
        self.identities: dict[str, str] = {}

    def set_up(self, auth: str = "off") -> None:
        lifetimes = {"expired": "1s", "tomorrow": "24h"}
        for name in ("server", "admin", "app", "monitor", "stranger", "newcomer", *lifetimes):
            files = ("--key", f"{name}.key", "--cert", f"{name}.crt")
            self.kes("identity", "new", *files, "--ip", "127.0.0.1", "--expiry", lifetimes.get(name, "2400h"), name)
            self.identities[name] = self.kes("identity", "of", f"{name}.crt").split()[-1]
        (self.home / "ca.pem").write_text("".join(file.read_text() for file in self.home.glob("*.crt")))
        self.kes("cluster", "root-key", "new", "--out", "root.key")
        for node in NODES:
            self.configure(node, auth)
        self.callback(self.stop_all)
        for node in NODES:
            self.start(node)
        wait_for("the start", lambda: all(self.call("admin", node, "GET", "/v1/ready") == 200 for node in NODES))
        self.kes("key", "create", "app-1", "app-2")
        self.start_prometheus()

    def configure(self, node: str, auth: str) -> None:
        disk = self.home / node
        disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", disk], check=True)
        self.callback(subprocess.run, ["umount", disk], check=True)
        self.install_certificate(node, "server")
        ids = self.identities
        config = {
            "address": f"127.0.0.1:{self.ports[node]}",
            "admin": {"identity": ids["admin"]},
            "tls": {"key": f"{node}.key", "cert": f"{node}.crt", "auth": auth, "ca": "ca.pem"},
            "policy": {
                "app": {"allow": ["/v1/key/generate/*", "/v1/key/decrypt/*"], "identities": [ids["app"], ids["expired"]]},
                "monitor": {"allow": ["/v1/metrics", "/v1/diagnose"], "identities": [ids["monitor"]]},
            },
            "audit": {"mode": "required", "file": {"path": f"{node}.audit"}},
            "cluster": cluster_section(node, self.members, f"{node}/data"),
        }
        (self.home / f"{node}.yml").write_text(json.dumps(config))

    def install_certificate(self, node: str, name: str) -> None:
        for kind in ("key", "crt"):
            shutil.copy(self.home / f"{name}.{kind}", self.home / f"{node}.{kind}")

    def start_prometheus(self) -> None:
        job = {"job_name": "kes", "scheme": "https", "metrics_path": "/v1/metrics",
               "tls_config": {"insecure_skip_verify": True, "cert_file": "monitor.crt", "key_file": "monitor.key"},
               "static_configs": [{"targets": self.addresses()}]}
        config = {"global": {"scrape_interval": "5s", "evaluation_interval": "5s"},
                  "rule_files": [str(RULES)], "scrape_configs": [job]}
        (self.home / "prometheus.yml").write_text(json.dumps(config))
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=prometheus",
                   f"--web.listen-address=127.0.0.1:{self.ports['prometheus']}"]
        self.processes["prometheus"].spawn(command, PATH=os.environ["PATH"])

        def has_scraped() -> bool:
            with contextlib.suppress(OSError, ValueError):
                return len(self.prometheus("query?query=kes_system_up_time")["result"]) == len(NODES)
            return False

        wait_for("the first scrape", has_scraped)

    def prometheus(self, path: str) -> dict:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.ports["prometheus"], 30)) as connection:
            connection.request("GET", f"/api/v1/{path}")
            return json.load(connection.getresponse())["data"]

    def firing_alerts(self) -> dict[str, str]:
        """Returns the summary of each firing alert, by name."""
        firing = (alert for alert in self.prometheus("alerts")["alerts"] if alert["state"] == "firing")
        return {alert["labels"]["alertname"]: alert["annotations"]["summary"] for alert in firing}

    def start(self, node: str, **variables: str) -> None:
        self.processes[node].start_server(self.program, f"{node}.yml", **variables)

    def kill(self, name: str) -> None:
        self.processes[name].kill()

    def stop_all(self) -> None:
        self.is_over.set()
        for thread in self.threads:
            thread.join()
        for name in self.processes:
            self.kill(name)

    def addresses(self) -> list[str]:
        return [f"127.0.0.1:{self.ports[node]}" for node in NODES]

    def kes(self, *arguments: str, client: str = "admin", check: bool = True) -> str:
        variables = {"KES_SERVER": ",".join(self.addresses()), "SSL_CERT_FILE": "ca.pem",
                     "KES_CLIENT_KEY": f"{client}.key", "KES_CLIENT_CERT": f"{client}.crt"}
        return subprocess.run([self.program, *arguments], cwd=self.home, env=variables, check=check, timeout=60,
                              stdin=subprocess.DEVNULL, capture_output=True, text=True).stdout

    def findings(self) -> list[dict]:
        return json.loads(self.kes("cluster", "diagnose", "--json", client="monitor", check=False))["findings"]

    def leader(self) -> str:
        return json.loads(self.kes("cluster", "status", "--json"))["leader"]

    def log_lines(self) -> set[str]:
        return {f"{node} {line}" for node in NODES for line in (self.home / f"{node}.log").read_text().splitlines()}

    def call(self, client: str, node: str, method: str, path: str, body: str | None = None) -> int | None:
        """Sends one request, and returns the status of the response, or None if the connection fails."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        tls.load_cert_chain(self.home / f"{client}.crt", self.home / f"{client}.key")
        connection = http.client.HTTPSConnection("127.0.0.1", self.ports[node], context=tls, timeout=10)
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request(method, path, body)
            return connection.getresponse().status
        return None

    def repeat(self, pause: float, action: Callable[[int], object]) -> None:
        """Calls `action` with 0, 1, 2 and so on in the background, until the incident is over."""

        def run() -> None:
            for number in itertools.count():
                action(number)
                if self.is_over.wait(pause):
                    return

        self.threads.append(threading.Thread(target=run))
        self.threads[-1].start()

    def send(self, client: str, path: str, pause: float = 2, body: str = "{}", node: str = "node1") -> None:
        """Repeats a request for `/v1/key/PATH`, in which `{}` stands for the number of the request."""
        self.repeat(pause, lambda number: self.call(client, node, "PUT", f"/v1/key/{path.format(number)}", body))
