#!/usr/bin/env python3
"""Lists the functions of this crate that a debug build calls to generate a data key with a cached key.

    scripts/isolate.sh --loopback scripts/bench/functions.py PROGRAM

Closures and instances of generic functions count as the function that contains them. Needs valgrind.
"""

import collections
import http.client
import re
import ssl
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PORT = 23400
REQUESTS = 50
CONFIG = """version: v1
address: 127.0.0.1:{port}
admin:
  identity: {admin}
tls:
  key: server.key
  cert: server.crt
keystore:
  fs:
    path: ./keys
"""


def run(work: Path, *command: str) -> str:
    return subprocess.run(command, cwd=work, check=True, capture_output=True, text=True).stdout


def connect(work: Path) -> http.client.HTTPSConnection:
    context = ssl.create_default_context(cafile=work / "server.crt")
    context.load_cert_chain(work / "admin.crt", work / "admin.key")
    deadline = time.monotonic() + 300
    while True:
        connection = http.client.HTTPSConnection("127.0.0.1", PORT, context=context, timeout=60)
        try:
            connection.connect()
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)
        else:
            return connection


def put(connection: http.client.HTTPSConnection, path: str) -> None:
    connection.request("PUT", path, "{}")
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        sys.exit(f"{path}: {response.status} {body!r}")


def calls_in(profile: str) -> collections.Counter[str]:
    """Counts the calls of each function in a callgrind profile."""
    calls: collections.Counter[str] = collections.Counter()
    for name, count in re.findall(r"^cfn=(.*)\ncalls=(\d+)", profile, re.MULTILINE):
        calls[re.sub(r"(::\{\{?closure[^}]*\}\}?|'\d+)+$", "", name)] += int(count)
    return calls


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    program = str(Path(sys.argv[1]).resolve())
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        run(work, program, "identity", "new", "--key", "server.key", "--cert", "server.crt", "--ip", "127.0.0.1")
        run(work, program, "identity", "new", "--key", "admin.key", "--cert", "admin.crt")
        admin = run(work, program, "identity", "of", "admin.crt").split()[-1]
        (work / "config.yml").write_text(CONFIG.format(port=PORT, admin=admin))
        callgrind = ["valgrind", "-q", "--tool=callgrind", "--compress-strings=no", "--callgrind-out-file=profile"]
        command = [*callgrind, program, "server", "--config", "config.yml"]
        with subprocess.Popen(command, cwd=work, stdout=subprocess.DEVNULL) as server:
            try:
                connection = connect(work)
                put(connection, "/v1/key/create/bench")
                put(connection, "/v1/key/generate/bench")
                run(work, "callgrind_control", "--zero", str(server.pid))
                for _ in range(REQUESTS):
                    put(connection, "/v1/key/generate/bench")
                run(work, "callgrind_control", "--dump", str(server.pid))
            finally:
                server.kill()
        calls = calls_in((work / "profile.1").read_text())
    # A function with fewer calls than requests belongs to a background task.
    names = sorted(name for name, count in calls.items() if count >= REQUESTS and re.match("<?keswick::", name))
    print(*names, f"{len(names)} functions", sep="\n")


if __name__ == "__main__":
    main()
