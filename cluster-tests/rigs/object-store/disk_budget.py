#!/usr/bin/env python3
"""Gives each node a small disk for its data, its scheduled snapshots and a required audit log, and checks what may use that disk.

Run it as root, through `scripts/testing/isolate.sh --loopback`. The events `removals` and `shrinking` need an optimized program.
"""

import argparse
import itertools
import os
import re
import statistics
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from exhaustion import fill_during_changes, findings, leave_free, reads
from flood import Call, Flood
from machines import Cluster, Machine, attempt, shell, succeeds, workspace
from memory import SECRET, rewrites, scattered_name
from processes import wait_for
from store import Load, Sidecar, Store

MANUAL = Path(__file__).absolute().parents[3] / "src/docs/repair/recovery.md"
KEYS = 200_000
BYTES_PER_KEY_MAX = 1500
# Limit of a start's CPU time, relative to the previous release.
START_RATIO_MAX = 1.25
SECONDS_MAX = 600


@contextmanager
def small_disks(programs: list[str], mebibytes: int, snapshots: str = "", audit: bool = True) -> Iterator[Cluster]:
    """Starts a node with each of `programs`. `snapshots` has more settings for that section."""
    machines = [Machine(number, program=program) for number, program in enumerate(programs, 1)]
    shell(f"kes init {'--audit' * audit} --hosts " + ",".join(machine.address for machine in machines))
    try:
        for machine in machines:
            shell(f"mkdir {disk_of(machine)}; mount -t tmpfs -o size={mebibytes}m,mode=700 none {disk_of(machine)}")
            config = machine.directory / "config.yml"
            text = re.sub("/var/(log|lib|backups)/kes", str(disk_of(machine)), config.read_text())
            text = text.replace("best-effort", "required").replace("  snapshots:\n", f"  snapshots:\n{snapshots}")
            config.write_text(text + "transit: {enabled: true, kv_mount: [secret]}\n" + "log: {audit: 'off'}\n" * (not audit))
        cluster = Cluster(":", machines=machines)
        shell("kes access grant app --preset admin")
        yield cluster
    finally:
        for machine in machines:
            machine.node.kill()
        attempt("umount --lazy disk-of-*")


def disk_of(machine: Machine) -> Path:
    return Path(f"disk-of-{machine.name}").absolute()


def database_bytes(machine: Machine) -> int:
    metrics = shell(f"curl -fsSk --cert app-access/client.crt --key app-access/client.key {machine.url}/v1/metrics")
    return int(float(re.findall(r"^kes_storage_database_bytes (\S+)", metrics, re.MULTILINE)[0]))


def snapshot_files(machines: Iterable[Machine]) -> set[Path]:
    return {file for machine in machines for file in disk_of(machine).glob("*.snapshot")}


def send(machines: Iterable[Machine], calls: Iterable[Call], streams: int = 30) -> dict[str, int]:
    hosts = [machine.address for machine in machines]
    return Flood(hosts, "app-access/client", calls, connections=len(hosts), streams=streams).wait()


def send_successfully(machines: Iterable[Machine], calls: Iterable[Call], streams: int = 30) -> None:
    results = send(machines, calls, streams)
    assert set(results) == {"ok"}, results


def status_for(client: str, machine: Machine) -> str:
    """Returns the status with which `machine` responds when `client` uses its key."""
    credentials = f"--cert {client}-access/client.crt --key {client}-access/client.key"
    return attempt(f"curl -sk -o response -w '%{{http_code}}' {credentials} -d '{{}}' {machine.url}/v1/key/generate/{client}").stdout


def until_status(client: str, machines: Iterable[Machine], status: str) -> None:
    wait_for(f"{status} for {client}", lambda: all(status_for(client, machine) == status for machine in machines))


def until_full(count: int) -> None:
    wait_for(f"{count} full disks", lambda: sum(finding["code"] == "disk_full" for finding in findings()) == count)


def assert_refused(leader: Machine, command: str) -> None:
    """Checks that the revocation `command` fails, and names the way through the configuration."""
    refused = attempt(f"{command} --server {leader.url}")
    assert refused.returncode and "kes reload" in refused.stderr and "unknown" not in refused.stderr, refused


def order(programs: list[str]) -> None:
    """Fills all disks step by step. The first node leads, and has the program under test."""
    with small_disks(programs, 500, "    interval: 2s\n") as cluster:
        Sidecar()
        store = Store()
        store.check()
        for client in ("policy", "identity", "disabled", "late"):
            shell(f"kes key create {client}; kes access grant {client} --keys {client}")

        stop_snapshots(cluster)
        stop_changes(cluster)
        assert reads(store)
        stop_revocations(cluster, store)
        stop_reads(cluster)

        before = snapshot_files(cluster.machines)
        for machine in cluster.machines:
            leave_free(machine, 300)
        wait_for("MinIO to read", lambda: reads(store))
        wait_for("a change", lambda: succeeds("kes key create --if-missing resumed"))
        wait_for("a snapshot", lambda: snapshot_files(cluster.machines) - before)

        # The refused revocations and the refused removal were never appended, so they have not taken effect since.
        until_status("late", cluster.machines, "200")
        print("with space, everything has resumed")


def current(cluster: Cluster) -> list[Machine]:
    """Returns the members that run the program under test."""
    return [machine for machine in cluster.machines if machine.program == "kes"]


def stop_snapshots(cluster: Cluster) -> None:
    wait_for("snapshots", lambda: all(len(snapshot_files([machine])) >= 3 for machine in current(cluster)))
    for machine in cluster.machines:
        leave_free(machine, 90)

    for machine in current(cluster):
        wait_for("a refused snapshot", lambda: "cannot write scheduled" in machine.node.log.read_text())  # noqa: B023
        wait_for("only the newest snapshot", lambda: len(snapshot_files([machine])) == 1)  # noqa: B023
    shell(f"kes key create --server {cluster.machines[0].url} after-snapshots")
    print("90 MiB: snapshots have stopped, and only the newest is left; changes work")


def stop_changes(cluster: Cluster) -> None:
    leader, *followers = cluster.machines
    cluster.make_leader(leader)
    at_leader = f"--server {leader.url}"

    # The leader's disk is the last one, so that the revocation follows an entry that waits for space.
    if followers:
        fill_during_changes(leader, followers, 50)
        until_full(len(followers))
        wait_for("a refusal", lambda: "nearly full" in attempt(f"timeout 5 kes key create {at_leader} probe").stderr)
        assert "nearly full" in attempt(f"kes key rm --yes {at_leader} late").stderr

    shell(f"kes access revoke policy {at_leader} || [ $? = 3 ]")

    leave_free(leader, 50)
    until_full(len(cluster.machines))
    assert "nearly full" in attempt(f"kes key create {at_leader} refused").stderr
    shell(f"kes identity rm $(kes identity of identity-access/apikey) --server {current(cluster)[-1].url} || [ $? = 3 ]")
    shell(f"kes key disable disabled {at_leader} || [ $? = 3 ]")
    for client in ("policy", "identity", "disabled"):
        until_status(client, current(cluster), "403")
    print("50 MiB: changes have stopped; revocations work")


def use_keys(machines: list[Machine]) -> dict[str, int]:
    """Makes each audit log grow by about 4 MB."""
    return send(machines, itertools.repeat(Call("POST", "/v1/key/generate/late", body=b"{}"), 8000 * len(machines)))


def stop_revocations(cluster: Cluster, store: Store) -> None:
    leader = cluster.machines[0]
    for machine in cluster.machines:
        leave_free(machine, 15)
    wait_for("the measurements", lambda: len(re.findall("has 1[45] MiB free, and changes", str(findings()))) == len(cluster.machines))
    assert_refused(leader, "kes access revoke late")

    for machine in current(cluster):
        machine.node.kill()
        machine.start()
    until_status("late", current(cluster), "200")
    assert set(use_keys(current(cluster))) == {"ok"}
    wait_for("MinIO to read", lambda: reads(store))

    configs = {machine.directory / "config.yml": (machine.directory / "config.yml").read_text() for machine in cluster.machines}
    policy = re.findall(r"```yaml\n(.*?)```", MANUAL.read_text().split("### A full disk")[1], re.DOTALL)[0]
    for config, text in configs.items():
        config.write_text(text + policy.replace("my-app", "late"))
    attempt("kes reload")
    until_status("late", current(cluster), "403")

    for config, text in configs.items():
        config.write_text(text)
    for machine in cluster.machines:
        shell(f"kill -HUP {machine.node.pid}")
    until_status("late", current(cluster), "200")
    print("15 MiB: revocations have stopped; restarts, elections, reads, the audit log and a reload work")


def stop_reads(cluster: Cluster) -> None:
    machine = cluster.machines[0]
    leave_free(machine, 7)
    wait_for("the audit log to stop", lambda: "audit log not writable" in str(use_keys([machine])))
    machine.node.check_running()
    print("7 MiB: the audit log has stopped")


def slow_creates() -> Iterator[Call]:
    for number in itertools.count():
        time.sleep(0.05)
        yield Call("POST", f"/v1/key/create/k{number}")


def removals() -> None:
    """Removes, purges and saves large secrets on disks with the space that the manual plans."""
    with small_disks(["kes"] * 3, 3000, audit=False) as cluster:
        token = {"x-vault-token": Path("app-access/apikey").read_text().strip()}
        versions = {"huge-1": 1000, "huge-2": 1000, "huge-3": 1000, "large": 250, **{f"many-{number}": 200 for number in range(8)}}
        names = [f"small-{number}" for number in range(1500)] + [name for name, count in versions.items() for _ in range(count)]
        send_successfully(cluster.machines[:1], (Call("POST", f"/v1/secret/data/{name}", token, SECRET) for name in names), 1)

        rewrite(cluster, "kes key create purged; kes key rm --yes purged; kes key purge --yes purged")
        for machine in cluster.machines:
            leave_free(machine, 320 + 3 * (database_bytes(machine) >> 20))
            config = machine.directory / "config.yml"
            config.write_text(config.read_text().replace("  snapshots:\n", "  snapshots:\n    interval: 2s\n"))

        def report(step: str) -> None:
            print(f"{step}: databases of {[database_bytes(machine) >> 20 for machine in cluster.machines]} MiB", flush=True)

        report("before")
        flood = Flood([machine.address for machine in cluster.machines], "app-access/client", slow_creates(), connections=3, streams=1)

        for prefix in ("large", "many", "huge"):
            removed = (name for name in versions if name.startswith(prefix))
            send_successfully(cluster.machines, (Call("DELETE", f"/v1/secret/metadata/{name}", token) for name in removed))
            shell(f"kes key create after-{prefix}")
            time.sleep(3)  # The nodes store their state in the background, and measure their disks every second.
            report(f"removal of {prefix}")

        shell("kes reload")
        early = "removed a scheduled snapshot before its time"
        wait_for("full disks", lambda: all(early in machine.node.log.read_text() for machine in cluster.machines), SECONDS_MAX)
        report("snapshots have filled the disks")

        rewrite(cluster, f"printf 'secret/%s\\n' {' '.join(versions)} | xargs -P 16 -n 1 kes kv purge --yes")
        report("purges")
        left = 1500 * len(SECRET)
        for machine in cluster.machines:
            assert all(file.stat().st_size < 1.2 * left for file in disk_of(machine).glob("data/snapshots/*"))
            assert database_bytes(machine) < 3.5 * left and not machine.node.has_logged("disk space low; rejecting")

        before = snapshot_files(cluster.machines)
        wait_for("a snapshot", lambda: snapshot_files(cluster.machines) - before)
        results = flood.stop()
        print(f"other changes: {results}")
        assert set(results) == {"ok"}


def rewrite(cluster: Cluster, purge: str) -> None:
    """Runs the script `purge`, and waits until no disk has what it has purged."""
    shell(purge)
    wait_for("the erasure", lambda: succeeds("kes cluster erase"), SECONDS_MAX)


def start_seconds(machine: Machine) -> float:
    """Restarts a node, and returns the CPU time that it has used when it is ready."""
    machine.restart()
    machine.until_ready()
    fields = Path(f"/proc/{machine.node.pid}/stat").read_text().rsplit(")")[-1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def shrinking() -> None:
    """Fills two members of the program under test and one of a release with the same keys, while MinIO is in use."""
    with small_disks(["kes", "kes", "released"], 3000, audit=False) as cluster:
        own = current(cluster)
        cluster.make_leader(own[0])
        Sidecar()
        store = Store()
        load = Load()
        send_successfully(own, (Call("POST", f"/v1/key/create/{scattered_name(number)}") for number in range(KEYS)), 100)

        def bytes_per_key() -> list[int]:
            return [database_bytes(machine) // KEYS for machine in cluster.machines]

        print(f"as filled: {bytes_per_key()} bytes for each key, after {list(map(rewrites, own))} rewrites", flush=True)
        wait_for("smaller databases", lambda: max(bytes_per_key()[:2]) <= BYTES_PER_KEY_MAX, SECONDS_MAX)
        print(f"settled: {bytes_per_key()} bytes for each key, after {list(map(rewrites, own))} rewrites; S3: {load.finish()}")
        assert not load.errors and all(map(rewrites, own))
        store.check()

        seconds = [statistics.median(start_seconds(machine) for _ in range(3)) for machine in cluster.machines]
        print(f"CPU time of a start: {seconds} s")
        assert max(seconds[:2]) <= START_RATIO_MAX * seconds[2]


EVENTS: dict[str, Callable[[], None]] = {
    "one-node": lambda: order(["kes"]),
    "three-nodes": lambda: order(["kes"] * 3),
    "one-released": lambda: order(["kes", "kes", "released"]),
    "two-released": lambda: order(["kes", "released", "released"]),
    "removals": removals,
    "shrinking": shrinking,
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc", "released"):
        parser.add_argument(program)
    parser.add_argument("event", choices=EVENTS)
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc, released=options.released):
        EVENTS[options.event]()


if __name__ == "__main__":
    main()
