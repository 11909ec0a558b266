#!/usr/bin/env python3
"""Lists the functions of this crate that a debug build calls for one request.

    scripts/testing/isolate.sh --loopback scripts/bench/functions.py PROGRAM [generate | create]

`generate` (the default) generates a data key with a cached key. `create` creates a key at the leader of three nodes.
Closures and instances of generic functions count as the function that contains them. Needs valgrind.
"""

import collections
import contextlib
import http.client
import json
import re
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

API_PORT = 23400
CLUSTER_PORT = 23410
REQUESTS = 50
START_SECONDS = 120
SERVER = """version: v1
address: 127.0.0.1:{port}
admin: {{identity: {admin}}}
tls: {{key: server.key, cert: server.crt}}
"""
KEYSTORE = "keystore: {fs: {path: ./keys}}\n"
# The timing is generous, because valgrind slows the leader down.
CLUSTER = """cluster:
  name: node{node}
  address: 127.0.0.1:{port}
  path: data{node}
  root_key: {{file: root.key}}
  timing: {{heartbeat: 2s, election: 10s}}
  members: {members}
"""


def run(work: Path, *command: str) -> str:
    return subprocess.run(command, cwd=work, check=True, capture_output=True, text=True).stdout


@contextlib.contextmanager
def servers(work: Path, program: str, count: int) -> Iterator[list[int]]:
    """Runs one server with a file keystore, or a cluster, under callgrind. Yields the process IDs."""
    run(work, program, "identity", "new", "--key", "server.key", "--cert", "server.crt", "--ip", "127.0.0.1")
    run(work, program, "identity", "new", "--key", "admin.key", "--cert", "admin.crt")
    run(work, program, "cluster", "root-key", "new", "--out", "root.key")
    admin = run(work, program, "identity", "of", "admin.crt").split()[-1]
    members = json.dumps({f"node{node}": f"127.0.0.1:{CLUSTER_PORT + node}" for node in range(count)})
    callgrind = ["valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no"]
    with contextlib.ExitStack() as stack:
        pids = []
        for node in range(count):
            store = KEYSTORE if count == 1 else CLUSTER.format(node=node, port=CLUSTER_PORT + node, members=members)
            (work / f"{node}.yml").write_text(SERVER.format(port=API_PORT + node, admin=admin) + store)
            command = [*callgrind, "--callgrind-out-file=profile", program, "server", "--config", f"{node}.yml"]
            server = stack.enter_context(subprocess.Popen(command, cwd=work, stdout=subprocess.DEVNULL))
            stack.callback(server.kill)
            pids.append(server.pid)
        yield pids


def request(connection: http.client.HTTPSConnection, method: str, path: str) -> bytes:
    connection.request(method, path, "{}" if "/generate/" in path else None)
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        raise ConnectionError(f"{path}: {response.status} {body!r}")
    return body


def connect(work: Path, node: int) -> http.client.HTTPSConnection:
    """Connects to a server as soon as it is ready."""
    context = ssl.create_default_context(cafile=work / "server.crt")
    context.load_cert_chain(work / "admin.crt", work / "admin.key")
    deadline = time.monotonic() + START_SECONDS
    while True:
        connection = http.client.HTTPSConnection("127.0.0.1", API_PORT + node, context=context, timeout=60)
        try:
            request(connection, "GET", "/v1/ready")
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)
        else:
            return connection


def calls_in(profile: str) -> collections.Counter[str]:
    """Counts the calls of each function in a callgrind profile."""
    calls: collections.Counter[str] = collections.Counter()
    for name, count in re.findall(r"^cfn=(.*)\ncalls=(\d+)", profile, re.MULTILINE):
        calls[re.sub(r"(::\{\{?closure[^}]*\}\}?|'\d+)+$", "", name)] += int(count)
    return calls


def measure(work: Path, program: str, is_create: bool) -> collections.Counter[str]:
    """Counts the calls during `REQUESTS` requests."""
    with servers(work, program, 3 if is_create else 1) as pids:
        node = 0
        if is_create:
            status = json.loads(request(connect(work, 0), "GET", "/v1/cluster/status"))
            node = int(status["leader"].removeprefix("node"))
        connection = connect(work, node)
        run(work, "callgrind_control", "--instr=on", str(pids[node]))
        request(connection, "PUT", "/v1/key/create/bench")
        request(connection, "PUT", "/v1/key/generate/bench")
        run(work, "callgrind_control", "--zero", str(pids[node]))
        for number in range(REQUESTS):
            request(connection, "PUT", f"/v1/key/create/bench-{number}" if is_create else "/v1/key/generate/bench")
        run(work, "callgrind_control", "--dump", str(pids[node]))
    return calls_in((work / "profile.1").read_text())


def main() -> None:
    if len(sys.argv) < 2 or sys.argv[2:] not in ([], ["generate"], ["create"]):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as directory:
        calls = measure(Path(directory), str(Path(sys.argv[1]).resolve()), sys.argv[2:] == ["create"])
    # A function with fewer calls than requests belongs to a background task.
    names = sorted(name for name, count in calls.items() if count >= REQUESTS and re.match(r"<?keswick\w*::", name))
    print(*names, f"{len(names)} functions", sep="\n")


if __name__ == "__main__":
    main()
