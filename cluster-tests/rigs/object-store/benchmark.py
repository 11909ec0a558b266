#!/usr/bin/env python3
"""Measures at MinIO's S3 endpoint: requests per second, and the longest request when a machine dies.

`scripts/bench/run.sh s3` runs it with an optimized build. It needs root and wrk.
"""

import argparse
import os
import re
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from statistics import median

from machines import Cluster, Service, shell, workspace
from silence import play, silent
from store import FIRST_PORT, GRANT, Load, Sidecar, Store, request

OBJECT_BYTES = 4096

# Script for wrk. Concurrent PUTs have different names, because MinIO locks each name.
PUTS = f"""
local body, count = string.rep("x", {OBJECT_BYTES}), 0
function request() count = count + 1; return wrk.format("PUT", "/rule/" .. count % 256, nil, body) end
"""


def cpu_seconds(services: Iterable[Service]) -> float:
    stats = [Path(f"/proc/{service.pid}/stat").read_text().split() for service in services]
    return sum(int(stat[13]) + int(stat[14]) for stat in stats) / os.sysconf("SC_CLK_TCK")


def measure(port: int, method: str, seconds: int, groups: list[list[Service]]) -> list[float]:
    """Returns the requests per second, and the microseconds of CPU time that a request costs each of the `groups`."""
    script = "--script put.lua" if method == "PUT" else ""
    before = [cpu_seconds(group) for group in groups]
    report = shell(f"wrk --threads 1 --connections 16 --timeout 60 --duration {seconds} {script} http://127.0.0.1:{port}/rule/object")
    assert "Non-2xx" not in report and "Socket errors" not in report, report

    count = int(re.findall(r"(\d+) requests in", report)[0])
    return [count / seconds, *((cpu_seconds(group) - start) / count * 1e6 for group, start in zip(groups, before, strict=True))]


def report_throughput(cluster: Cluster, sidecar: Sidecar, stores: dict[str, Store], rounds: int, seconds: int) -> None:
    Path("put.lua").write_text(PUTS)
    nodes = [machine.node for machine in cluster.machines]
    results = defaultdict(list)
    for method in ["GET"] * rounds + ["PUT"] * rounds:
        for name, store in stores.items():
            ((port, process),) = store.processes.items()
            request("PUT", "/rule/object", bytes(OBJECT_BYTES), port)
            results[method, name].append(measure(port, method, seconds, [[process], nodes, [sidecar]]))

    print("| request | MinIO uses | per second | CPU µs: MinIO | nodes | sidecar |\n|---|---|--:|--:|--:|--:|")
    for (method, name), rows in results.items():
        rates, *costs = zip(*rows, strict=True)
        cells = [f"{median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})", *(f"{median(cost):,.0f}" for cost in costs)]
        print("|", " | ".join([method, name, *cells]), "|")

    peak = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{sidecar.pid}/status").read_text())[0]
    print(f"\nThe sidecar needed {int(peak) // 1024} MiB, and sent {sidecar.hedges()} hedges.", flush=True)


def report_power_loss(cluster: Cluster, direct_port: int, runs: int) -> None:
    print("\nThrough the sidecar:")
    for _ in range(runs):
        play(cluster, "silent-leader", seconds=15)

    load = Load(port=direct_port)
    with silent(cluster, cluster.busiest()):
        load.until_more_requests(100)
        print(f"Directly, with a timeout of 60 s: {load.finish()}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=4, help="duration of each measurement")
    parser.add_argument("--failures", type=int, default=3, help="number of times that a machine loses power")
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc):
        cluster = Cluster()
        sidecar = Sidecar()
        shell(f"{GRANT} --out direct --no-sidecar; echo export MINIO_KMS_SECRET_KEY=minio-default:$(head -c 32 /dev/urandom | base64) >static.env")
        stores = {
            "its static key": Store(settings="static.env", first_port=FIRST_PORT + 2),
            "three nodes": Store(settings="direct/env", first_port=FIRST_PORT + 1),
            "the sidecar": Store(),
        }
        for store in stores.values():
            store.check()

        report_throughput(cluster, sidecar, stores, options.rounds, options.seconds)
        if options.failures:
            report_power_loss(cluster, FIRST_PORT + 1, options.failures)


if __name__ == "__main__":
    main()
