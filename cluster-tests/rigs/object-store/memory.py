#!/usr/bin/env python3
"""Fills three nodes that have a memory limit, and measures their peaks. No node may be killed for its memory.

Run it as root, through `scripts/testing/isolate.sh --loopback`, with an optimized program.
"""

import argparse
import functools
import itertools
import json
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from control_group import MemoryGroup
from distributed import commands
from exhaustion import findings, key_name, start_cluster
from flood import Call, Flood
from machines import Cluster, Machine, attempt, shell, succeeds, workspace
from processes import wait_for
from store import Load, Sidecar, Store

REFUSAL = "the cluster is full"
SECRETS_LIMIT = "256 MiB of secrets"
SECTION = "transit: {enabled: true, kv_mount: [secret]}\nlog: {audit: 'off'}\n"
SECRET = json.dumps({"data": {"v": "x" * 15_000}}).encode()

KEYS_MIN = 600_000
PEAK_PER_REST_MAX = 1.5
# More log entries than a leader keeps for a follower.
MISSED_ENTRIES = 1100
SECONDS_MAX = 1800


class LimitedCluster:
    """A cluster with scheduled snapshots, and a client that may do everything."""

    def __init__(self, cluster: Cluster) -> None:
        self.machines = cluster.machines
        self.cluster = cluster
        self.hosts = [machine.address for machine in cluster.machines]
        shell("kes access grant app --preset admin; kes key create edited")
        self.token = {"x-vault-token": Path("app-access/apikey").read_text().strip()}

    def flood(self, calls: Iterator[Call], streams: int = 100) -> Flood:
        return Flood(self.hosts, "app-access/client", calls, connections=3, streams=streams)

    def send(self, calls: Iterator[Call], streams: int = 100) -> dict[str, int]:
        flood = self.flood(calls, streams)
        for thread in flood.threads:
            while thread.is_alive():
                self.check_running()
                thread.join(1)
        return flood.wait()

    def creates(self, start: int) -> Iterator[Call]:
        return (Call("POST", f"/v1/key/create/{scattered_name(number)}") for number in itertools.count(start))

    def secrets(self, start: int) -> Iterator[Call]:
        return (Call("POST", f"/v1/secret/data/s{number}", self.token, SECRET) for number in itertools.count(start))

    def fill(self, rounds: Iterator[list[Iterator[Call]]], streams: int = 100) -> tuple[int, str]:
        """Sends the steps of each round until a limit is reached. Returns the number of successes, and the error."""
        accepted = 0
        for steps in rounds:
            for calls in steps:
                results = self.send(calls, streams)
                accepted += results.pop("ok", 0)
                for error in results:
                    if REFUSAL in error or SECRETS_LIMIT in error:
                        return accepted, error
        raise AssertionError("no limit was reached")

    def check_running(self) -> None:
        for machine in self.machines:
            assert machine.memory and machine.memory.kills() == 0, f"{machine.name} was killed for its memory"
            machine.node.check_running()

    def until(self, what: str, condition: Callable[[], object]) -> None:
        def check() -> object:
            self.check_running()
            return condition()

        wait_for(what, check, SECONDS_MAX)

    def until_saved(self) -> None:
        """Waits until a node has read back a scheduled snapshot with all keys, and no node is busy with one."""
        self.until("a backup", lambda: "without a snapshot: 0" in attempt("kes diagnose --notes").stdout)
        self.until("idle nodes", lambda: not any(map(reads_or_writes_snapshot, self.machines)))

    def until_ready(self) -> None:
        for machine in self.machines:
            self.until(machine.name, lambda: succeeds(f"kes status --check ready --server {machine.url}"))  # noqa: B023

    def schedule_snapshot(self) -> None:
        shell("rm -f kes-cluster/*/*.snapshot")
        self.until("a snapshot", lambda: list(Path("kes-cluster").glob("*/*.snapshot")))
        self.until_saved()

    def save(self) -> None:
        shell("rm -f saved.snapshot; kes cluster snapshot save saved.snapshot")

    def kill_all(self) -> None:
        for machine in self.machines:
            machine.node.kill()
        for machine in self.machines:
            machine.start()
        self.until_ready()

    def rewrite_databases(self) -> None:
        before = [rewrites(machine) for machine in self.machines]
        shell("kes key rm --yes purged; kes key purge --yes purged")
        self.until("new databases", lambda: all(rewrites(machine) > count for machine, count in zip(self.machines, before, strict=True)))

    def leave_follower_behind(self) -> Machine:
        """Stops a follower, and changes a key so often that the follower needs a Raft snapshot."""
        leader, _, follower = self.machines
        self.cluster.make_leader(leader)
        follower.node.stop()

        changes = (Call("POST", f"/v1/key/{verb}/edited") for verb in itertools.cycle(["disable", "enable"]))
        needed = int(json.loads(shell(f"kes cluster status --json --server {leader.url}"))["applied"]) + MISSED_ENTRIES
        flood = Flood([leader.address], "app-access/client", changes, connections=8, streams=1)
        wait_for("a shorter log", lambda: raft_snapshot_index(leader) > needed, SECONDS_MAX)
        flood.stop()
        return follower

    def catch_up(self, follower: Machine) -> None:
        needed = raft_snapshot_index(self.machines[0])
        follower.start()
        self.until("the Raft snapshot", lambda: raft_snapshot_index(follower) >= needed)
        self.until_ready()

    def rotate_root_key(self) -> None:
        """Leaves a scheduled snapshot that shares no record with the state, which the next one is compared with."""
        shell("""kes cluster root-key new --out new.key; cp kes-cluster/node1/root.key old.key
            for order in 'old.key new.key' 'new.key old.key'; do
                for node in node1 node2 node3; do cat $order >kes-cluster/$node/root.key; done
                kes reload
            done""")
        self.until("the rotation", lambda: succeeds("timeout 200 kes cluster root-key rotate"))
        self.until("clean disks", lambda: "older records" not in shell("kes cluster status"))
        self.until_saved()


def scattered_name(number: int) -> str:
    """Returns names in no order, as applications choose them."""
    return key_name(number * 0x9E3779B97F4A7C15F39CC0605CEDC835 % (1 << 128))


def reads_or_writes_snapshot(machine: Machine) -> bool:
    return "snapshots" in attempt(f"cat /proc/{machine.node.pid}/task/*/comm").stdout.split()


def rewrites(machine: Machine) -> int:
    return machine.node.log.read_text().count("a new database has replaced the old one")


def raft_snapshot_index(machine: Machine) -> int:
    return max((int(file.name[:20]) for file in machine.directory.glob("data/snapshots/*.snap")), default=0)


def memory_of(machine: Machine) -> tuple[int, int]:
    """Returns the anonymous memory of a node and its peak, in MiB."""
    status = Path(f"/proc/{machine.node.pid}/status").read_text()
    fields = {name: int(value) >> 10 for name, value in re.findall(r"(\w+):\s+(\d+) kB", status)}
    return fields["RssAnon"], fields["VmHWM"] - fields["RssFile"]


def measure(nodes: LimitedCluster, name: str, event: Callable[[], object]) -> int:
    """Runs `event`, and prints its duration and the memory of the nodes. Returns the highest peak."""
    for machine in nodes.machines:
        if machine.node.is_running():
            Path(f"/proc/{machine.node.pid}/clear_refs").write_text("5")

    began = time.monotonic()
    event()
    nodes.check_running()
    afterwards, peaks = zip(*map(memory_of, nodes.machines), strict=True)
    print(f"{name}: {time.monotonic() - began:.1f} s, peaks of {peaks} MiB, then {afterwards} MiB", flush=True)
    return int(max(peaks))


def measure_events(nodes: LimitedCluster) -> list[int]:
    """Runs each event that reads the whole state, and returns their peaks."""
    peaks = [
        measure(nodes, "scheduled snapshot", nodes.schedule_snapshot),
        measure(nodes, "snapshot save", nodes.save),
        measure(nodes, "start of all nodes", nodes.kill_all),
        measure(nodes, "test of the latest snapshot", nodes.until_saved),
        measure(nodes, "rewriting of the databases", nodes.rewrite_databases),
    ]
    follower = nodes.leave_follower_behind()
    return [*peaks, measure(nodes, "start with a Raft snapshot", lambda: nodes.catch_up(follower))]


def in_rounds(calls: Iterator[Call], size: int) -> Iterator[list[Iterator[Call]]]:
    return ([itertools.islice(calls, size)] for _ in itertools.count())


def peaks(nodes: LimitedCluster, calls: Iterator[Call], count: int) -> None:
    """Compares the peaks of idle nodes with their memory at rest."""
    shell("kes key create purged")
    measure(nodes, "creates", lambda: print(nodes.send(itertools.islice(calls, count), streams=30)))
    rest = min(memory_of(machine)[0] for machine in nodes.machines)
    print(f"at rest: {rest} MiB")
    assert max(measure_events(nodes)) <= PEAK_PER_REST_MAX * rest


def prediction(nodes: LimitedCluster, calls: Iterator[Call], counts: list[int], has_keys: bool) -> None:
    """Lets the state grow to each of `counts`, and compares the predicted memory with the peaks."""
    wrong = []
    for before, count in itertools.pairwise([0, *counts]):
        shell("kes key create purged")
        nodes.send(itertools.islice(calls, count - before), streams=30)
        nodes.kill_all()
        nodes.send(Call("POST", f"/v1/key/generate/{scattered_name(number)}", body=b"{}") for number in range(count * has_keys))
        # A node that stops records the uses of its keys.
        for machine in nodes.machines:
            machine.restart()
            nodes.until_ready()

        peaks = [measure(nodes, "start", nodes.kill_all), measure(nodes, "rewriting", nodes.rewrite_databases)]
        follower = nodes.leave_follower_behind()
        measure(nodes, "Raft snapshot", lambda: nodes.catch_up(follower))  # noqa: B023
        peak = max(*peaks, memory_of(follower)[1])

        metrics = shell(f"curl -fsSk --cert app-access/client.crt --key app-access/client.key {follower.url}/v1/metrics")
        predicted = int(float(re.findall(r"^kes_cluster_memory_needed_bytes (\S+)", metrics, re.MULTILINE)[0])) >> 20
        print(f"{count}: the highest peak is {peak} MiB, and the prediction {predicted} MiB", flush=True)
        wrong += [count] * (not peak <= predicted <= 1.5 * peak + 40)
    assert not wrong, wrong


def full(nodes: LimitedCluster) -> None:
    """Fills the nodes with keys, and runs all events while MinIO and another client use these keys."""
    Sidecar()
    store = Store()
    store.check()
    shell("kes key create purged")

    count, error = nodes.fill(in_rounds(nodes.creates(0), 10_000))
    print(f"{count} keys fit: {error}")
    assert count >= KEYS_MIN and REFUSAL in error
    assert any(finding["code"] == "memory_limit" for finding in findings())

    uses = (Call("POST", f"/v1/key/generate/{scattered_name(number)}", body=b"{}") for number in itertools.cycle(range(KEYS_MIN)))
    measure(nodes, "a use of each key", lambda: print(nodes.send(itertools.islice(uses, KEYS_MIN))))

    flood = nodes.flood(uses, streams=2)
    load = Load()
    measure_events(nodes)
    print(f"S3: {load.finish()}; the other client: {flood.stop()}")

    measure(nodes, "rotation of the root key", nodes.rotate_root_key)
    store.check()


def loop(nodes: LimitedCluster, kind: str) -> None:
    """Repeats one kind of request until the cluster is full. Then a purge must lift the refusal."""
    names = [f"tmp-{number}" for number in range(2000)]
    nodes.send(Call("POST", f"/v1/key/create/{name}") for name in names)

    def create_and_delete(start: int) -> list[Iterator[Call]]:
        deletes = (Call("DELETE", f"/v1/key/delete/{scattered_name(number)}") for number in range(start, start + 2000))
        return [itertools.islice(nodes.creates(start), 2000), deletes]

    rotations = (Call("POST", f"/v1/key/rotate/{name}") for name in itertools.cycle(names))
    rounds = {
        "creates": in_rounds(nodes.creates(0), 2000),
        "rotations": in_rounds(rotations, 2000),
        "deletions": map(create_and_delete, itertools.count(0, 2000)),
        "secrets": in_rounds(nodes.secrets(0), 200),
    }
    count, error = nodes.fill(rounds[kind], streams=30)
    print(f"{kind}: {count} requests succeeded: {error}")
    assert REFUSAL in error

    measure(nodes, "scheduled snapshot", nodes.schedule_snapshot)
    measure(nodes, "start of all nodes", nodes.kill_all)
    nodes.until_saved()

    # Requests that were in flight at the limit have exceeded it, so one purge may not suffice.
    if kind == "secrets":
        nodes.send(Call("DELETE", f"/v1/secret/metadata/s{number}", nodes.token) for number in range(128))
        purge = "seq -f secret/s%g 0 127 | xargs -P 64 -n 1 kes kv purge --yes"
    else:
        nodes.send(Call("DELETE", f"/v1/key/delete/{name}") for name in names[:256])
        purge = commands("Purge many keys", page="use/keys.md")

    # The removal of keys with many versions frees the memory that was reserved for records of their use.
    if kind == "rotations":
        nodes.fill(in_rounds(nodes.creates(0), 200), streams=30)
    assert REFUSAL in attempt("kes key create another").stderr
    measure(nodes, "purges", lambda: shell(purge))
    shell("kes key create another")
    nodes.until("new databases", lambda: all(map(rewrites, nodes.machines)))


def large_removal(nodes: LimitedCluster) -> None:
    """Removes, restores and purges a secret with many versions. Each of these changes all versions at once."""
    writes = itertools.repeat(Call("POST", "/v1/secret/data/large", nodes.token, SECRET), 2000)
    assert Flood(nodes.hosts, "app-access/client", writes, connections=1, streams=1).wait() == {"ok": 2000}

    def remove() -> None:
        assert nodes.send(iter([Call("DELETE", "/v1/secret/metadata/large", nodes.token)])) == {"ok": 1}

    measure(nodes, "removal", remove)
    measure(nodes, "start of all nodes", nodes.kill_all)
    measure(nodes, "restore", lambda: shell("kes kv restore secret/large; kes key create after-restore"))
    assert " 2000 " in shell("kes kv ls")

    remove()
    measure(nodes, "purge", lambda: shell("kes kv purge --yes secret/large"))
    nodes.until("new databases", lambda: all(map(rewrites, nodes.machines)))


def grow_and_shrink(nodes: LimitedCluster, kind: str) -> None:
    """Lets one kind of data grow until the cluster is full. Then removes, restores, removes and purges it."""

    def for_each(method: str, path: str, names: list[str], body: bytes = b"") -> Iterator[Call]:
        return (Call(method, path + name, nodes.token if path.startswith("/v1/secret") else {}, body) for name in names)

    def step(name: str, calls: Iterator[Call], streams: int = 30) -> None:
        results: dict[str, int] = {}
        measure(nodes, name, lambda: results.update(nodes.send(calls, streams)))
        assert results.get("ok"), results
        print(results)

    few = [f"few-{number}" for number in range(64)]
    many = (scattered_name(number) for number in itertools.count())
    description = json.dumps({"description": "x" * 8000}).encode()
    policy = json.dumps({"allow": [f"/v1/key/decrypt/{number}" for number in range(500)]}).encode()
    names = {"versions": few, "large-secrets": few[:4]}.get(kind, [])
    nodes.send(for_each("POST", "/v1/key/create/", few))

    def growth() -> Iterator[list[Iterator[Call]]]:
        while kind == "versions":
            yield [for_each("POST", "/v1/key/rotate/", few * 5)]
        while kind == "large-secrets":
            yield [for_each("POST", "/v1/secret/data/", names * 10, SECRET)]
        while True:
            new = list(itertools.islice(many, 500 if kind in ("keys", "identities") else 40))
            names.extend(new)
            identities = (json.dumps({"identity": name.encode().hex()[-64:]}).encode() for name in new)
            steps: dict[str, list[Iterator[Call]]] = {
                "keys": [for_each("POST", "/v1/key/create/", new)],
                "attributes": [for_each("POST", "/v1/key/create/", new), for_each("POST", "/v1/key/edit/", new, description)],
                "secrets": [for_each("POST", "/v1/secret/data/", new, SECRET)],
                "policies": [for_each("POST", "/v1/policy/write/", new, policy)],
                "identities": [(Call("POST", "/v1/policy/assign/many", body=body) for body in identities)],
            }
            yield steps[kind]

    nodes.send(for_each("POST", "/v1/policy/write/", ["many"], policy))
    measure(nodes, kind, lambda: print(nodes.fill(growth(), streams=20)))
    measure(nodes, "start of all nodes", nodes.kill_all)
    measure(nodes, "snapshot save", nodes.save)

    if kind in ("policies", "identities"):
        step("removal", for_each("DELETE", "/v1/policy/delete/", ["many", *names * (kind == "policies")]))
    else:
        is_secret = kind.endswith("secrets")
        remove, routes = ("/v1/secret/metadata/", "/v1/cluster/kv") if is_secret else ("/v1/key/delete/", "/v1/key")

        def for_removed(verb: str) -> list[Call]:
            listing = json.loads(shell(f"kes {'kv' if is_secret else 'key'} ls --deleted --json"))
            targets = ((item["path" if is_secret else "name"], {"id": item["id"]}) for item in listing)
            return [Call("POST", f"{routes}/{verb}/{name}", body=json.dumps(body).encode()) for name, body in targets]

        step("removal", for_each("DELETE", remove, names))
        step("restore", iter(for_removed("restore")))
        step("removal", for_each("DELETE", remove, names))
        # A purge takes seconds, and a node refuses those beyond its limit. Ten rounds purge about 2,000 names.
        for _ in range(10):
            if purges := for_removed("purge")[:1000]:
                step("purge", iter(purges), streams=200)
        measure(nodes, "rewriting", lambda: nodes.until("new databases", lambda: all(map(rewrites, nodes.machines))))
    shell("kes key create another")


def edits(nodes: LimitedCluster) -> None:
    """Writes much more than the state ever has, by replacing the descriptions of a few keys."""
    nodes.send(Call("POST", f"/v1/key/create/k{number}") for number in range(16))
    bodies = (json.dumps({"description": f"{number:08}" * 1000}).encode() for number in range(4000))
    calls = (Call("POST", f"/v1/key/edit/k{number % 16}", body=body) for number, body in enumerate(bodies))
    measure(nodes, "edits", lambda: print(nodes.send(calls, streams=8)))
    measure(nodes, "start of all nodes", nodes.kill_all)


@contextmanager
def limited_cluster(mebibytes: int, count: int = 3, edit: str = "") -> Iterator[LimitedCluster]:
    """Provides `count` nodes, whose configurations the sed script `edit` has changed."""
    groups = [MemoryGroup(f"node{number + 1}", mebibytes) for number in range(count)]
    machines = [Machine(number, memory=group) for number, group in enumerate(groups, 1)]
    try:
        yield LimitedCluster(start_cluster(edit, section=SECTION, machines=machines))
    finally:
        for machine, group in zip(machines, groups, strict=True):
            machine.node.kill()
            group.remove()


# For each event, the limit of the nodes in MiB and the function.
EVENTS: dict[str, tuple[int, Callable[[LimitedCluster], None]]] = {
    "peaks-keys": (4096, lambda nodes: peaks(nodes, nodes.creates(0), 200_000)),
    "peaks-secrets": (4096, lambda nodes: peaks(nodes, nodes.secrets(0), 17_000)),
    "prediction-keys": (4096, lambda nodes: prediction(nodes, nodes.creates(0), [100, 3000, 12_500, 40_000, 100_000, 200_000], True)),
    "prediction-secrets": (4096, lambda nodes: prediction(nodes, nodes.secrets(0), [100, 500, 1500, 5000], False)),
    "full": (1024, full),
    "creates": (384, lambda nodes: loop(nodes, "creates")),
    "rotations": (384, lambda nodes: loop(nodes, "rotations")),
    "deletions": (384, lambda nodes: loop(nodes, "deletions")),
    "secrets": (384, lambda nodes: loop(nodes, "secrets")),
    "large-removal": (256, large_removal),
    "edits": (64, edits),
    **{
        kind + "-up-and-down": (128, functools.partial(grow_and_shrink, kind=kind))
        for kind in ("keys", "versions", "attributes", "secrets", "large-secrets", "policies", "identities")
    },
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    parser.add_argument("event", choices=EVENTS)
    parser.add_argument("--limit", type=int, help="the limit of the nodes in MiB, instead of the event's own")
    options = parser.parse_args()

    mebibytes, event = EVENTS[options.event]
    with workspace(kes=options.kes, minio=options.minio, mc=options.mc), limited_cluster(options.limit or mebibytes) as nodes:
        event(nodes)


if __name__ == "__main__":
    main()
