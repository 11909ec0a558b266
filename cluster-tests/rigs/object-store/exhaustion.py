#!/usr/bin/env python3
"""Exhausts something on all three nodes, and checks that MinIO keeps reading behind its sidecar.

Run it as root, through `scripts/testing/isolate.sh --loopback`. The event `busy-client` needs an optimized program.
"""

import argparse
import hashlib
import hmac
import itertools
import json
import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from flood import Call, Flood
from machines import Cluster, Machine, attempt, shell, succeeds, workspace
from processes import wait_for
from store import Load, Sidecar, Store, request

STALE_READS_SECONDS = 5
KEYS = 100_000
REMOVED_KEYS = 3000
IDENTITIES = 10_000
SECRETS = 10_000
FLOOD_SECONDS = 6
S3_SECONDS_MAX = 1.5
REVOCATION_SECONDS_MAX = 5
COSTLY_PATHS = ("key/list/*", "key/deleted/*", "policy/list/*", "identity/list/*", "metrics", "cluster/status", "diagnose")


def start_cluster(edit: str = "", section: str = "", prepare: str = "", machines: list[Machine] | None = None) -> Cluster:
    """Changes each configuration with the sed script `edit`, appends `section`, and runs the shell script `prepare`."""
    Path("edit.sed").write_text(edit)
    Path("section.yml").write_text(section)
    machines = machines or [Machine(number) for number in (1, 2, 3)]
    init = f"""kes init --hosts {",".join(machine.address for machine in machines)}
        for node in {" ".join(machine.name for machine in machines)}; do
            sed -i -f <(sed s/NODE/$node/ edit.sed) kes-cluster/$node/config.yml
            cat section.yml >>kes-cluster/$node/config.yml
        done
        {prepare}"""
    return Cluster(init, machines=machines)


def status() -> dict[str, object]:
    return dict(json.loads(shell("kes cluster status --json")))


def findings() -> list[dict[str, str]]:
    return list(json.loads(attempt("kes diagnose --json").stdout)["findings"])


def reads(store: Store) -> bool:
    with suppress(OSError):
        return all(request("GET", path) == content for path, content in store.objects.items())
    return False


def leave_free(machine: Machine, mebibytes: int) -> None:
    filler = Path(f"disk-of-{machine.name}/filler")
    disk = os.statvfs(filler.parent)
    used = filler.stat().st_size if filler.exists() else 0
    size = used + disk.f_bavail * disk.f_frsize - (mebibytes << 20)
    shell(f"truncate --size {size} {filler}; fallocate --length {size} {filler}")


def fill_during_changes(leader: Machine, followers: list[Machine], mebibytes: int) -> None:
    """Leaves `leader` with an entry that waits for space. It appends one only until it has learned that the disks are full."""
    credentials = "--cert app-access/client.crt --key app-access/client.key"

    def last_change_waits() -> bool:
        for machine in followers:
            leave_free(machine, 150)
        wait_for("a change", lambda: succeeds(f"kes key create --server {leader.url} works-{time.time_ns()}"))

        for machine in followers:
            leave_free(machine, mebibytes)
        create = f"curl -sk -m 3 -o response -w '%{{http_code}}' {credentials} -X POST {leader.url}/v1/key/create"
        while (status := attempt(f"{create}/waits-{time.time_ns()}").stdout) == "200":
            pass
        return status == "000"

    wait_for("an entry that waits for space", last_change_waits)


def fill_one_after_another(cluster: Cluster, last: Machine, mebibytes: int) -> None:
    """Leaves `last` as the leader, with a log entry that the other nodes have no space for."""
    for machine in cluster.machines:
        leave_free(machine, 150)
    cluster.make_leader(last)

    fill_during_changes(last, cluster.others(last), mebibytes)
    wait_for("two full disks", lambda: sum(finding["code"] == "disk_full" for finding in findings()) == 2)

    leave_free(last, mebibytes)
    wait_for("three full disks", lambda: sum(finding["code"] == "disk_full" for finding in findings()) == 3)


def interrupt(cluster: Cluster, late: Machine, power: bool) -> None:
    """Cuts the network or the power of all nodes, and brings `late` back after the others have elected a leader."""
    term = status()["term"]
    for machine in cluster.machines:
        machine.node.kill() if power else shell(f"ip link set {machine.name} nomaster")
    time.sleep(0 if power else STALE_READS_SECONDS)

    def bring_back(machine: Machine) -> None:
        machine.start() if power else shell(f"ip link set {machine.name} master lan")

    early = cluster.others(late)
    for machine in early:
        bring_back(machine)

    def has_new_leader() -> bool:
        found = json.loads(attempt(f"kes cluster status --json --server {early[0].url}").stdout or "{}")
        return bool(found.get("leader")) and found["term"] != term

    wait_for("a new leader", has_new_leader)
    bring_back(late)


def full_disks() -> None:
    mount = "for node in node1 node2 node3; do mkdir disk-of-$node; mount -t tmpfs -o size=300m,mode=700 none disk-of-$node; done"
    edit = f"s|/var/lib/kes|{Path.cwd()}/disk-of-NODE|; s|^cluster:|&\\n  stale_reads: {STALE_READS_SECONDS}s|"
    try:
        cluster = start_cluster(edit, prepare=mount)
        Sidecar()
        store = Store()
        store.check()
        shell("kes access grant app --preset admin")
        check_full_disks(cluster, store)
    finally:
        attempt("umount --lazy disk-of-*")


def check_full_disks(cluster: Cluster, store: Store) -> None:
    leader, follower, _ = cluster.machines
    # The former leader has the longest log, so it wins unless it is late.
    for power, late in itertools.product((False, True), (follower, leader)):
        fill_one_after_another(cluster, leader, 50)
        interrupt(cluster, late, power)
        for machine in cluster.machines:
            wait_for(f"reads at {machine.name}", lambda: succeeds(f"kes key ls --server {machine.url}"))  # noqa: B023

        time.sleep(STALE_READS_SECONDS)
        assert reads(store)
        print(f"MinIO reads after a failure of the {'power' if power else 'network'}; the leader is {status()['leader']}")

    # Below the floor, the reads stop, and both commands say why.
    fill_one_after_another(cluster, leader, 6)
    interrupt(cluster, follower, power=True)
    wait_for("the reason", lambda: "free disk space on node1, node2, node3" in attempt("kes cluster status").stdout)
    print(shell("kes cluster status"))
    assert any("the disk is full on node1, node2, node3" in finding["message"] for finding in findings()), findings()

    leave_free(follower, 50)
    wait_for("MinIO to read", lambda: reads(store))


def key_name(number: int) -> str:
    return f"minio-{number:032x}"


def aws_call(operation: str, body: bytes) -> Call:
    """Signs a request to the AWS KMS API with the credentials of the client `app`."""
    variables = dict(re.findall(r"(AWS_\w+)='?([^'\n]+)", shell("kes identity aws app-access/apikey")))
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope = f"{now[:8]}/us-east-1/kms/aws4_request"
    headers = {"host": "kes", "x-amz-date": now, "x-amz-target": f"TrentService.{operation}"}

    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    canonical = f"POST\n/\n\n{lines}\n{';'.join(headers)}\n{hashlib.sha256(body).hexdigest()}"
    key = f"AWS4{variables['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"]:
        key = hmac.digest(key, part.encode(), "sha256")

    signature = f"Credential={variables['AWS_ACCESS_KEY_ID']}/{scope}, SignedHeaders={';'.join(headers)}, Signature={key.hex()}"
    del headers["host"]
    return Call("POST", "/", {**headers, "authorization": f"AWS4-HMAC-SHA256 {signature}"}, body)


def costly_calls(token: dict[str, str]) -> Iterator[tuple[str, Call]]:
    for path in COSTLY_PATHS:
        yield path, Call("GET", f"/v1/{path}")
    yield "Vault's keys", Call("LIST", "/v1/transit/keys?limit=20000", token)
    yield "KV folder", Call("LIST", "/v1/secret/metadata/app/", token)
    for operation in ("ListKeys", "ListAliases"):
        yield operation, aws_call(operation, b'{"Limit":100000}')


def fill_state(hosts: list[str], token: dict[str, str]) -> None:
    def send(credentials: str, calls: Iterator[Call]) -> None:
        results = Flood(hosts, credentials, calls, connections=3).wait()
        assert set(results) == {"ok"}, results

    send("app-access/client", (Call("POST", f"/v1/key/create/{key_name(n)}") for n in range(KEYS + REMOVED_KEYS)))
    send("app-access/client", (Call("DELETE", f"/v1/key/delete/{key_name(n)}") for n in range(KEYS, KEYS + REMOVED_KEYS)))
    send("app-access/client", (Call("POST", f"/v1/secret/data/app/{n}", token, b'{"data":{"a":"b"}}') for n in range(SECRETS)))
    bodies = (json.dumps({"identity": f"{n:064x}"}).encode() for n in range(1, IDENTITIES))
    send("alice-access/client", (Call("POST", "/v1/policy/assign/others", body=body) for body in bodies))


def busy_client() -> None:
    section = "transit: {enabled: true, kv_mount: [secret]}\naws_kms: {enabled: true}\nlog: {audit: 'off'}\n"
    cluster = start_cluster(section=section)
    hosts = [machine.address for machine in cluster.machines]
    Sidecar()
    Store().check()

    paths = ("key/create/*", "key/delete/*", "kv/list/*", "kv/write/*", *COSTLY_PATHS)
    Path("app.json").write_text(json.dumps({"allow": [f"/v1/{path}" for path in paths]}))
    shell("kes access grant app --keys 'minio-*' --force; for name in app others; do kes policy create --force $name app.json; done")
    shell("kes access grant alice --preset admin")
    token = {"x-vault-token": Path("app-access/apikey").read_text().strip()}
    fill_state(hosts, token)

    # Half of the S3 requests are PUTs. Each of them needs a key that no node has in its cache.
    unused_keys = map(key_name, range(KEYS))
    term = status()["term"]
    for name, call in costly_calls(token):
        flood = Flood(hosts, "app-access/client", itertools.repeat(call), connections=6)
        load = Load(keys=unused_keys)
        began = time.monotonic()
        assert len(json.loads(shell("kes key ls --json 'minio-0*'"))) == KEYS
        listing = time.monotonic() - began
        time.sleep(FLOOD_SECONDS)

        summary, results = load.finish(), flood.stop()
        print(f"{name}: S3: {summary}; another client's listing: {listing:.1f} s; the busy client: {results}", flush=True)
        assert not load.errors and max(load.durations) < S3_SECONDS_MAX and results.get("ok")

    flood = Flood(hosts, "app-access/client", itertools.repeat(Call("GET", "/v1/key/list/*")), connections=6)
    wait_for("the finding", lambda: any("'app' has too many requests to /v1/key/list/" in found["message"] for found in findings()))
    began = time.monotonic()
    shell("kes access revoke app")
    print(f"the revocation: {time.monotonic() - began:.1f} s")
    assert time.monotonic() - began < REVOCATION_SECONDS_MAX
    flood.stop()
    assert status()["term"] == term, "there was an election"


EVENTS: dict[str, Callable[[], None]] = {"full-disks": full_disks, "busy-client": busy_client}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    parser.add_argument("event", choices=EVENTS)
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc):
        EVENTS[options.event]()


if __name__ == "__main__":
    main()
