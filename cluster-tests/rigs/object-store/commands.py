#!/usr/bin/env python3
"""Measures commands that read many keys and policies, and checks that MinIO doesn't notice them.

Run it as root, through `scripts/testing/isolate.sh --loopback`, with an optimized program.
"""

import argparse
import itertools
import json
import os
import re
import shlex
import statistics
import subprocess
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from exhaustion import key_name, start_cluster
from flood import Call, Flood
from machines import OWN_ADDRESS, Cluster, Machine, Service, shell, succeeds, workspace
from processes import wait_for
from store import FIRST_PORT, Load, Sidecar, Store
from store_report import Report

LINK = Path(__file__).resolve().with_name("link.py")
COUNT = 2000
BUCKET_COUNT = 150
MANY_KEYS = 200_000
# Limit of a command's CPU time, relative to the previous release.
CPU_RATIO_MAX = 1.25
DISTANT_SECONDS_MAX = 4
MEBIBYTES_MAX = 200
OVERVIEW_SECONDS_MAX = 3
OVERVIEW_MEBIBYTES_MAX = 100
# Requests a second, and the time for which OpenBao blocks all requests after it has rejected one.
QUOTAS = ((50, "30s"), (20, "0s"))


@dataclass
class Run:
    code: int
    output: str
    seconds: float
    cpu_seconds: float


def run(command: str) -> Run:
    """Runs one command as the admin, without a shell, whose CPU time would count too."""
    variables = dict(line.split("=", 1) for line in shell("env").splitlines())
    began = time.monotonic()
    child = subprocess.Popen(shlex.split(command), env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert child.stdout
    output = child.stdout.read().decode()
    _, status, usage = os.wait4(child.pid, 0)
    return Run(os.waitstatus_to_exitcode(status), output, time.monotonic() - began, usage.ru_utime + usage.ru_stime)


def send(cluster: Cluster, calls: Iterable[Call]) -> None:
    if not Path("alice-access").exists():
        shell("kes access grant alice --preset admin")
    results = Flood([machine.address for machine in cluster.machines], "alice-access/client", calls, connections=3).wait()
    assert set(results) == {"ok"}, results


def one_request() -> None:
    start_cluster()
    shell("kes key create my-key")

    rounds = [[run(f"{program} key dek my-key") for program in ("kes", "released")] for _ in range(100)]
    assert all(result.code == 0 for results in rounds for result in results)
    own, released = (statistics.median(result.cpu_seconds for result in results) for results in zip(*rounds, strict=True))
    print(f"key dek: {own * 1000:.1f} ms of CPU time, and the release {released * 1000:.1f} ms")
    assert own <= CPU_RATIO_MAX * released


def add_tenants(cluster: Cluster) -> None:
    """Gives each of `COUNT` tenants a key, a policy and an identity. Every tenth is an object store, and the others only encrypt."""
    shell("kes access grant store --preset object-store --keys 'NAME-*' --no-protect; kes access grant app --force --keys 'NAME-*'")
    store, app = (json.loads(shell(f"kes policy show {name}")) for name in ("store", "app"))

    def policy(number: int) -> bytes:
        rules = app if number % 10 else store
        return json.dumps({"allow": list(rules["allow"])}).replace("NAME", f"tenant{number}").encode()

    send(cluster, (Call("POST", f"/v1/key/create/tenant{n}-default") for n in range(COUNT)))
    send(cluster, (Call("POST", f"/v1/policy/write/tenant{n}", body=policy(n)) for n in range(COUNT)))
    bodies = (json.dumps({"identity": f"{n + 1:064x}"}).encode() for n in range(COUNT))
    send(cluster, (Call("POST", f"/v1/policy/assign/tenant{n}", body=body) for n, body in enumerate(bodies)))


def start_link(cluster: Cluster) -> str:
    """Starts a proxy with a round trip of 20 ms, and returns the flags with which a command uses it."""
    ports = {8001 + index: machine.address for index, machine in enumerate(cluster.machines)}
    pairs = " ".join(f"{port}:{address}:7373" for port, address in ports.items())
    Service("link").run(f"exec python3 {LINK} --round-trip 20 --megabits 100 {pairs}")
    distant = "--insecure --server " + ",".join(f"127.0.0.1:{port}" for port in ports)
    wait_for("the link", lambda: succeeds(f"kes status {distant}"))
    return distant


def distance() -> None:
    cluster = start_cluster(section="log: {audit: 'off'}\n")
    add_tenants(cluster)
    distant = start_link(cluster)

    def measure(program: str, command: str) -> Run:
        result = run(f"{program} {command} {distant}")
        shell("kes key create --if-missing tenant0-default 2>/dev/null || kes key restore tenant0-default")
        return result

    for command in ("key ls --long", "access ls", "identity ls --long", "diagnose", "key rm --yes tenant0-default"):
        own, released = measure("kes", command), measure("released", command)
        print(f"{command}: {own.seconds:.1f} s, and the release {released.seconds:.1f} s", flush=True)

        # The wording of findings and warnings changes between releases, so compare only their first word, which is the severity.
        compared = r".+" if " ls" in command else r"(?m)^\w+"
        own_text, released_text = ("\n".join(re.findall(compared, result.output)) for result in (own, released))
        assert (own.code, own_text) == (released.code, released_text), (own_text[-2000:], released_text[-2000:])
        assert own.seconds <= DISTANT_SECONDS_MAX


def many_keys() -> None:
    cluster = Cluster()
    Sidecar()
    Store().check()
    send(cluster, (Call("POST", f"/v1/key/create/{key_name(number)}") for number in range(MANY_KEYS)))

    # Each PUT needs a key that no node has in its cache. Only a terminal gets the table, for which the command keeps all rows.
    unused_keys = map(key_name, range(MANY_KEYS))
    for command in ("kes key ls --long", "kes key ls --long --json", "script --quiet --return --command 'kes key ls --long' table"):
        load = Load(keys=unused_keys)
        result = run(f"time --format %M --output kibibytes {command}")
        mebibytes = int(Path("kibibytes").read_text()) >> 10

        print(f"{command}: {result.seconds:.1f} s and {mebibytes} MiB; S3: {load.finish()}", flush=True)
        assert result.code == 0 and result.output.count("minio-0") == MANY_KEYS, result.output[-2000:]
        assert mebibytes < MEBIBYTES_MAX and not load.errors


def overview_distance() -> None:
    cluster = start_cluster(section="log: {audit: 'off'}\n")
    add_tenants(cluster)
    distant = start_link(cluster)

    for flags in ("", "--html page.html", "--json"):
        results = [run(f"kes overview {flags} {distant}") for _ in range(3)]
        seconds = statistics.median(result.seconds for result in results)
        print(f"overview {flags}: {seconds:.1f} s", flush=True)
        assert all(result.code == 0 for result in results) and seconds < OVERVIEW_SECONDS_MAX, results[0].output[:2000]

    overview = json.loads(results[0].output)
    assert len(overview["keys"]["described"]) == COUNT < len(overview["applications"])
    assert overview["not_seen"] == ["object stores: add '--store ALIAS' for each"], overview["not_seen"]


def overview_many_keys() -> None:
    cluster = start_cluster(section="log: {audit: 'off'}\n")
    send(cluster, (Call("POST", f"/v1/key/create/{key_name(number)}") for number in range(MANY_KEYS)))

    for flags in ("", "--all", "--all --html page.html --json >overview.json"):
        result = run(f"script --quiet --return --command 'env time --format %M --output kibibytes kes overview {flags}' terminal")
        mebibytes = int(Path("kibibytes").read_text().split()[-1]) >> 10

        print(f"overview {flags}: {result.seconds:.1f} s and {mebibytes} MiB", flush=True)
        assert result.code == 0 and mebibytes < OVERVIEW_MEBIBYTES_MAX, result.output[-2000:]
        assert re.search(rf"Reading the keys .* of {MANY_KEYS}" if flags else f"only 2000 of {MANY_KEYS} keys", result.output)

    assert len(json.loads(Path("overview.json").read_text())["keys"]["described"]) == MANY_KEYS
    assert Path("page.html").read_text().count("minio-0") == MANY_KEYS


def start_keystore() -> str:
    """Starts OpenBao, and returns the section `keystore` for it."""
    shell(f"kes identity new --key bao.key --cert bao.crt --ip {OWN_ADDRESS}")
    listener = {"address": "0.0.0.0:8200", "tls_key_file": "bao.key", "tls_cert_file": "bao.crt"}
    Path("bao.json").write_text(json.dumps({"listener": {"tcp": listener}}))
    os.environ.update(BAO_ADDR="http://127.0.0.1:8300", BAO_TOKEN="root")
    Service("bao").run("exec bao server -dev -dev-root-token-id=root -dev-listen-address=127.0.0.1:8300 -config bao.json")
    wait_for("OpenBao", lambda: succeeds("bao secrets list | grep secret/"))

    shell("""echo 'path "secret/*" { capabilities = ["create", "read", "update", "delete", "list"] }' | bao policy write kes -
        bao auth enable approle; bao write auth/approle/role/kes role_id=kes token_policies=kes
        bao write auth/approle/role/kes/custom-secret-id secret_id=test-secret""")
    vault = {"endpoint": f"https://{OWN_ADDRESS}:8200", "engine": "secret", "version": "v2", "prefix": "kes"}
    login = {"tls": {"ca": str(Path("bao.crt").absolute())}, "approle": {"id": "kes", "secret": "test-secret"}}
    return f"keystore: {json.dumps({'vault': vault | login})}\n"


def start_store_with_keystore(settings: str = "") -> None:
    """A quota applies to each host, so the cluster has only one node, which both the command and MinIO use."""
    Path("keystore.yml").write_text(start_keystore() + settings)
    node = Machine(1)
    Cluster(f"kes init --hosts {node.address}; cat keystore.yml >>kes-cluster/node1/config.yml", machines=[node])
    Sidecar()
    Store().check()


def quota() -> None:
    start_store_with_keystore()
    shell(f"kes key create {' '.join(map(key_name, range(COUNT)))}")

    for rate, block_interval in QUOTAS:
        shell("kes reload")
        shell(f"bao write sys/quotas/rate-limit/shared path=secret/ rate={rate} block_interval={block_interval}")

        # The reload has emptied the cache, so each PUT needs a key from OpenBao.
        load = Load(per_second=4, keys=itertools.cycle(map(key_name, reversed(range(COUNT)))))
        result = run("kes key ls --long")

        print(f"a quota of {rate}, which blocks for {block_interval}: {result.seconds:.0f} s; S3: {load.finish()}", flush=True)
        assert result.code == 0 and result.output.count("minio-0") == COUNT, result.output[-2000:]
        assert not load.errors


def diagnosis_quota() -> None:
    """Each bucket has a key of its own, and the cache keeps no key from one step of the diagnosis to the next."""
    # MinIO's own scanner uses all keys at once, a minute after the start, and so would exceed the quota without any command.
    os.environ["_MINIO_SCANNER"] = "off"
    start_store_with_keystore("cache: { expiry: { unused: 1s } }\n")
    alias = f"admin{FIRST_PORT}"
    for key in map(key_name, range(BUCKET_COUNT)):
        shell(f"kes key create {key}; mc mb {alias}/{key}; mc encrypt set sse-kms {key} {alias}/{key}; echo text | mc pipe {alias}/{key}/a")
    rate, block_interval = QUOTAS[0]
    shell(f"bao write sys/quotas/rate-limit/shared path=secret/ rate={rate} block_interval={block_interval}")

    # This scan runs before the load, which fills one bucket with many keys. The command doesn't limit its rate within a bucket.
    Report(f"{alias} --all-objects").expect("bucket_without_rule")

    load = Load(per_second=4, keys=itertools.cycle(map(key_name, reversed(range(BUCKET_COUNT)))))
    report = Report(alias)

    print(f"kes diagnose --store; S3: {load.finish()}", flush=True)
    report.expect("bucket_without_rule")
    assert not load.errors


EVENTS: dict[str, Callable[[], None]] = {
    "one-request": one_request,
    "distance": distance,
    "many-keys": many_keys,
    "overview-distance": overview_distance,
    "overview-many-keys": overview_many_keys,
    "quota": quota,
    "diagnosis-quota": diagnosis_quota,
}


def main() -> None:
    programs = ("kes", "minio", "mc", "released", "bao")
    parser = argparse.ArgumentParser(description=__doc__)
    for program in programs:
        parser.add_argument(program)
    parser.add_argument("event", choices=EVENTS)
    options = parser.parse_args()

    with workspace(**{program: getattr(options, program) for program in programs}):
        EVENTS[options.event]()


if __name__ == "__main__":
    main()
