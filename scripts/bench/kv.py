#!/usr/bin/env -S python3 -B
"""Measures the CPU time of KV reads at three nodes of Keswick and of OpenBao, and of listings at Keswick.

`scripts/bench/run.sh kv` runs it with an optimized build. It needs wrk.
"""

import argparse
import http.client
import json
import os
import re
import ssl
import subprocess
import tempfile
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from typing import Any

from processes import TIMEOUT, Process, wait_for

DEV_CLUSTER = Path(__file__).resolve().parents[1] / "dev-cluster.sh"
# A secret of the size that Rook stores for a disk.
SECRET = {"data": {"key": "x" * 240}}
# Number of connections to the leader and to each follower.
PLACEMENTS = {"the leader": (16, 0, 0), "a follower": (0, 16, 0), "all nodes": (6, 5, 5)}
FOLDER_SIZES = (1, 5000, 50000)
WRITERS = 32


class Node(Process):
    def __init__(self, name: str, port: int, token: str = "") -> None:
        super().__init__(Path(f"{name}.log").resolve())
        self.name, self.port, self.token, self.url = name, port, token, f"https://127.0.0.1:{port}"

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.port, context=ssl.create_default_context(cafile="server.crt"), timeout=TIMEOUT)

    def call(self, path: str, body: object = None, connection: http.client.HTTPSConnection | None = None) -> dict[str, Any]:
        """Sends a GET request, or a PUT request with a body."""
        connection = connection or self.connect()
        connection.request("PUT" if body else "GET", f"/v1/{path}", json.dumps(body) if body else None, {"X-Vault-Token": self.token})
        response = connection.getresponse()
        if response.status >= 300:
            raise ConnectionError(f"{self.name}: {path}: {response.status} {response.read()!r}")
        return dict(json.loads(response.read() or "{}"))

    def call_until_served(self, path: str, body: object = None) -> None:
        def succeeds() -> bool:
            self.check_running()
            with suppress(OSError):
                self.call(path, body)
                return True
            return False

        wait_for(f"{path} at {self.name}", succeeds)

    def cpu_seconds(self) -> float:
        assert self.child
        return sum(map(int, Path(f"/proc/{self.child.pid}/stat").read_text().split()[13:15])) / os.sysconf("SC_CLK_TCK")


def start_keswick(program: str, stack: ExitStack) -> list[Node]:
    """Starts three nodes, and returns them with the leader first."""
    variables = {"PATH": os.environ["PATH"], "KES": program, "DEV_CLUSTER_CONFIG": "transit: {enabled: true, kv_mount: secret}"}
    subprocess.run([DEV_CLUSTER, "--no-start", Path.cwd()], env=variables, check=True)
    token = Path("admin-apikey.txt").read_text().strip()
    nodes = [Node(f"node{number}", 7363 + 10 * number, token) for number in (1, 2, 3)]
    for node in nodes:
        node.start_server(program, f"{node.name}.yml")
        stack.callback(node.kill)
    nodes[0].call_until_served("secret/data/disk", SECRET)

    variables = {"KES_SERVER": nodes[0].url, "KES_API_KEY": token, "SSL_CERT_FILE": "server.crt"}
    status = json.loads(subprocess.check_output([program, "cluster", "status", "--wait", "--json"], env=variables, timeout=TIMEOUT))
    return sorted(nodes, key=lambda node: node.name != status["leader"])


def start_openbao(program: str, stack: ExitStack) -> list[Node]:
    """Starts three nodes with Keswick's certificate, and returns them with the leader first."""
    nodes = [Node(f"bao{number}", 8200 + 10 * number) for number in (1, 2, 3)]
    for node in nodes:
        config = {
            "storage": {"raft": {"path": node.name, "node_id": node.name, "performance_multiplier": "1"}},
            "listener": {"tcp": {"address": f"127.0.0.1:{node.port}", "tls_cert_file": "server.crt", "tls_key_file": "server.key"}},
            "api_addr": node.url,
            "cluster_addr": f"https://127.0.0.1:{node.port + 1}",
        }
        Path(node.name).mkdir()
        Path(f"{node.name}.json").write_text(json.dumps(config))
        node.start_server(program, f"{node.name}.json", HOME=os.getcwd())
        stack.callback(node.kill)
        node.call_until_served("sys/seal-status")

    leader = nodes[0]
    initialized = leader.call("sys/init", {"secret_shares": 1, "secret_threshold": 1})
    for node in nodes:
        node.token = initialized["root_token"]
        if node is not leader:
            node.call("sys/storage/raft/join", {"leader_api_addr": leader.url, "leader_ca_cert": Path("server.crt").read_text()})
        node.call("sys/unseal", {"key": initialized["keys"][0]})
        node.call_until_served("sys/mounts")
    leader.call("sys/mounts/secret", {"type": "kv-v2"})
    leader.call_until_served("secret/data/disk", SECRET)
    wait_for("three voters", lambda: len(leader.call("sys/storage/raft/autopilot/state")["data"]["voters"]) == len(nodes))
    return nodes


def measure(nodes: list[Node], placement: tuple[int, ...], path: str, seconds: int) -> float:
    """Returns the microseconds of CPU time that a request costs all nodes together."""

    def load(node: Node, connections: int) -> int:
        if not connections:
            return 0
        command = f"wrk --threads 1 --connections {connections} --timeout 60 --duration {seconds} {node.url}/v1/{path}"
        report = subprocess.check_output([*command.split(), "--header", f"X-Vault-Token: {node.token}"], text=True)
        assert "Non-2xx" not in report and "Socket errors" not in report, report
        return int(re.findall(r"(\d+) requests in", report)[0])

    for node in nodes:
        node.call_until_served(path)
    before = sum(node.cpu_seconds() for node in nodes)
    with ThreadPoolExecutor(len(nodes)) as pool:
        count = sum(pool.map(load, nodes, placement))
    return (sum(node.cpu_seconds() for node in nodes) - before) / count * 1e6


def cell(costs: list[float]) -> str:
    return f"{median(costs):,.0f} ({min(costs):,.0f} to {max(costs):,.0f})"


def report_reads(keswick: list[Node], openbao: list[Node], rounds: int, seconds: int) -> None:
    print("| CPU µs of a read, 16 clients at | Keswick | OpenBao | ratio |\n|---|--:|--:|--:|")
    for name, placement in PLACEMENTS.items():
        costs = [measure(nodes, placement, "secret/data/disk", seconds) for nodes in [keswick, openbao] * rounds]
        ours, theirs = costs[::2], costs[1::2]
        print(f"| {name} | {cell(ours)} | {cell(theirs)} | {median(ours) / median(theirs):.2f} |", flush=True)


def report_listings(nodes: list[Node], rounds: int, seconds: int) -> None:
    paths = [f"secret/data/{size}/volume-{number:029}" for size in FOLDER_SIZES for number in range(size)]

    def write(first: int) -> None:
        connection = nodes[0].connect()
        for path in paths[first::WRITERS]:
            nodes[0].call(path, SECRET, connection)

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))
    costs = defaultdict(list)
    for size in FOLDER_SIZES * rounds:
        path = f"secret/metadata/{size}/?list=true"
        assert len(nodes[0].call(path)["data"]["keys"]) == size
        costs[size].append(measure(nodes, (1, 0, 0), path, seconds))
    print("\n| secrets in the folder | CPU µs of a listing |\n|--:|--:|", *(f"| {size:,} | {cell(costs[size])} |" for size in costs), sep="\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "bao"):
        parser.add_argument(program, type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=3, help="duration of each measurement")
    options = parser.parse_args()
    if not os.environ.get("KES_ISOLATED"):
        parser.error("run this through scripts/testing/isolate.sh --loopback")

    with tempfile.TemporaryDirectory() as work, ExitStack() as stack:
        os.chdir(work)
        keswick = start_keswick(options.kes, stack)
        with ExitStack() as openbao_stack:
            report_reads(keswick, start_openbao(options.bao, openbao_stack), options.rounds, options.seconds)
        report_listings(keswick, options.rounds, options.seconds)


if __name__ == "__main__":
    main()
