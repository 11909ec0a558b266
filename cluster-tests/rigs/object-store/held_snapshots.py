#!/usr/bin/env python3
"""Fills nodes that have a memory limit, and replaces all data while slow snapshots hold the former state.

No node may be killed, and no decryption may fail. Run it as root, through `scripts/testing/isolate.sh --loopback`, with an
optimized program.
"""

import argparse
import http.client
import itertools
import json
import ssl
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from flood import Call
from hangs import mounted
from machines import Machine, shell, succeeds, workspace
from memory import SECRET, LimitedCluster, limited_cluster, measure, scattered_name
from processes import wait_for

# Parts of the messages with the status 507.
REFUSALS = ("the cluster is full", "256 MiB of secrets", "all keys 64 MiB", "is the limit", "too many", "policies or identities reached")
# The node closes a connection that has not been read for 20 s.
CHUNK_PAUSE_SECONDS = 15
CHUNK_BYTES = 4 << 20
DESCRIPTION = json.dumps({"description": "x" * 8000}).encode()
POLICY = json.dumps({"allow": [f"/v1/key/decrypt/{number}" for number in range(500)]}).encode()


@dataclass
class Kind:
    """A kind of data. `additions` returns the calls that add a name. Those after the first may run in any order."""

    names_per_round: int
    additions: Callable[[str], list[Call]]
    removal: Callable[[str], Call]


def kinds_for(token: dict[str, str]) -> dict[str, Kind]:
    def create(name: str) -> list[Call]:
        return [Call("POST", f"/v1/key/create/{name}")]

    def remove(name: str) -> Call:
        return Call("DELETE", f"/v1/key/delete/{name}")

    def write(name: str) -> list[Call]:
        return [Call("POST", f"/v1/secret/data/{name}", token, SECRET)]

    def remove_secret(name: str) -> Call:
        return Call("DELETE", f"/v1/secret/metadata/{name}", token)

    def identity(name: str) -> str:
        return name.encode().hex()[-64:]

    def assign(name: str) -> list[Call]:
        return [Call("POST", "/v1/policy/assign/many", body=json.dumps({"identity": identity(name)}).encode())]

    return {
        "keys": Kind(3000, create, remove),
        "versions": Kind(100, lambda name: create(name) + [Call("POST", f"/v1/key/rotate/{name}")] * 50, remove),
        "attributes": Kind(200, lambda name: [*create(name), Call("POST", f"/v1/key/edit/{name}", body=DESCRIPTION)], remove),
        "secrets": Kind(200, write, remove_secret),
        "large-secrets": Kind(4, lambda name: write(name) * 100, remove_secret),
        "policies": Kind(
            100,
            lambda name: [Call("POST", f"/v1/policy/write/{name}", body=POLICY)],
            lambda name: Call("DELETE", f"/v1/policy/delete/{name}"),
        ),
        "identities": Kind(3000, assign, lambda name: Call("DELETE", f"/v1/identity/delete/{identity(name)}")),
    }


def connect(machine: Machine) -> http.client.HTTPSConnection:
    tls = ssl.create_default_context()
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    tls.load_cert_chain("app-access/client.crt", "app-access/client.key")
    return http.client.HTTPSConnection(machine.address, 7373, context=tls, timeout=100)


@contextmanager
def in_background(machines: list[Machine], client: Callable[[Machine, threading.Event], None]) -> Iterator[None]:
    """Runs `client` for each machine, until the event that it gets is set."""
    is_over = threading.Event()
    threads = [threading.Thread(target=client, args=[machine, is_over], daemon=True) for machine in machines]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


@contextmanager
def decryptions(machines: list[Machine]) -> Iterator[None]:
    """Decrypts at each node 20 times per second, and fails unless all have succeeded."""
    results: Counter[str] = Counter()
    first = connect(machines[0])
    first.request("POST", "/v1/key/generate/edited", "{}")
    body = json.dumps({"ciphertext": json.load(first.getresponse())["ciphertext"]})

    def decrypt(machine: Machine, is_over: threading.Event) -> None:
        connection = connect(machine)
        while not is_over.wait(0.05):
            try:
                connection.request("POST", "/v1/key/decrypt/edited", body)
                response = connection.getresponse()
                text = response.read().decode()
                results["ok" if response.status == 200 else text] += 1
            except (OSError, http.client.HTTPException) as error:
                results[repr(error)] += 1
                connection.close()

    with in_background(machines, decrypt):
        yield
    print(f"decryptions: {dict(results)}")
    assert list(results) == ["ok"]


@contextmanager
def held_downloads(machines: list[Machine]) -> Iterator[None]:
    """Reads a snapshot of each node as slowly as it allows, and begins another one if the node aborts it."""
    begun: set[str] = set()

    def download(machine: Machine, is_over: threading.Event) -> None:
        while not is_over.wait(0.2):
            connection = connect(machine)
            with suppress(OSError, http.client.HTTPException):
                connection.request("GET", "/v1/cluster/snapshot")
                response = connection.getresponse()
                while response.status == 200 and response.read(CHUNK_BYTES):
                    begun.add(machine.name)
                    if is_over.wait(CHUNK_PAUSE_SECONDS):
                        break
            connection.close()

    with in_background(machines, download):
        wait_for("a download from each node", lambda: len(begun) == len(machines))
        yield


def add(nodes: LimitedCluster, kind: Kind, names: list[str]) -> dict[str, int]:
    first, *later = zip(*map(kind.additions, names), strict=True)
    results = Counter(nodes.send(iter(first), streams=30))
    if later:
        results.update(nodes.send(itertools.chain(*later), streams=30))
    return results


def fill(nodes: LimitedCluster, kind: Kind, unused_names: Iterator[str]) -> list[str]:
    """Adds names until the first refusal with 507, and returns them."""
    names: list[str] = []
    while True:
        names += itertools.islice(unused_names, kind.names_per_round)
        results = add(nodes, kind, names[-kind.names_per_round :])
        if refusals := [error for error in results if any(text in error for text in REFUSALS)]:
            print(f"about {len(names)} names: {refusals[0][:120]}")
            return names
        assert results.get("ok"), results


def restore_all(nodes: LimitedCluster) -> None:
    """Restores all removed keys and secrets. A restore gets 503 while the leader changes, so it takes several rounds."""
    for command, routes, field in (("key", "/v1/key", "name"), ("kv", "/v1/cluster/kv", "path")):
        while removed := json.loads(shell(f"kes {command} ls --deleted --json") or "[]"):
            calls = (Call("POST", f"{routes}/restore/{item[field]}", body=json.dumps({"id": item["id"]}).encode()) for item in removed)
            results = nodes.send(calls, streams=30)
            assert results.get("ok"), results


def replace_all(nodes: LimitedCluster, data: dict[str, tuple[Kind, list[str]]]) -> None:
    """Removes and restores everything. Each of the two steps begins another download, which lasts until the end."""

    def remove() -> None:
        for kind, names in data.values():
            results = nodes.send(map(kind.removal, names), streams=30)
            assert results.get("ok", 0) >= len(names) / 2, results

    def restore() -> None:
        restore_all(nodes)
        for name in data.keys() & {"policies", "identities"}:
            add(nodes, *data[name])

    with held_downloads(nodes.machines):
        measure(nodes, "removal", remove)
        with held_downloads(nodes.machines):
            measure(nodes, "restore", restore)


def save_under_load(nodes: LimitedCluster) -> None:
    """Saves a snapshot, and waits for a scheduled one, under a steady load of changes."""
    changes = (Call("POST", f"/v1/key/{verb}/changed") for verb in itertools.cycle(["disable", "enable"]))
    flood = nodes.flood(changes, streams=4)
    shell("rm -f shared/*.snapshot")
    nodes.until("a download", lambda: succeeds("kes cluster snapshot save -f saved.snapshot"))
    nodes.until("a scheduled snapshot", lambda: list(Path("shared").glob("*.snapshot")))
    assert flood.stop().get("ok")


def run(limit: int, node_count: int, folder: str, kind_names: list[str]) -> None:
    with ExitStack() as stack:
        mount = stack.enter_context(mounted("shared")) if folder == "hung" else None
        shell("mkdir -p shared" + "; mount --no-mtab -t tmpfs -o size=1m full shared" * (folder == "full"))
        edit = f's,^    directory: .*,    directory: "{Path("shared").absolute()}",'
        nodes = stack.enter_context(limited_cluster(limit, node_count, edit))
        shell("kes key create changed")
        nodes.send(iter([Call("POST", "/v1/policy/write/many", body=POLICY)]))
        stack.enter_context(decryptions(nodes.machines))

        kinds, unused_names = kinds_for(nodes.token), map(scattered_name, itertools.count(1))
        data: dict[str, tuple[Kind, list[str]]] = {}
        for name in kind_names:
            measure(nodes, name, lambda: data.update({name: (kinds[name], fill(nodes, kinds[name], unused_names))}))  # noqa: B023

        if mount:
            shell("rm -f shared/*.snapshot")
            while not list(Path("shared-files").glob(".kes-*.tmp")):
                nodes.check_running()
            mount.hang()
            stack.callback(mount.resume)
        replace_all(nodes, data)

        if mount:
            mount.resume()
        shell("umount --no-mtab --lazy shared" * (folder == "full"))
        measure(nodes, "snapshots under load", lambda: save_under_load(nodes))
        logs = [machine.node.log.read_text() for machine in nodes.machines]
        for text in ("snapshot download aborted", "the node needs the memory"):
            print(f"{text}: {[log.count(text) for log in logs]}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kes")
    parser.add_argument("limit", type=int, help="the limit of the nodes in MiB")
    parser.add_argument("nodes", type=int, choices=(1, 3))
    parser.add_argument("folder", choices=("working", "hung", "full"), help="the state of the snapshot folder")
    parser.add_argument("kinds", nargs="+", choices=kinds_for({}), help="the kinds of data, each of which is added until 507")
    options = parser.parse_args()

    with workspace(kes=options.kes):
        run(options.limit, options.nodes, options.folder, options.kinds)


if __name__ == "__main__":
    main()
