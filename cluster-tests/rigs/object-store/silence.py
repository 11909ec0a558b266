#!/usr/bin/env python3
"""Lets the machine fail that MinIO's sidecar uses, and checks that no S3 request fails or waits long.

Run it as root on an idle machine, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

from machines import Cluster, Event, Machine, shell, workspace
from processes import wait_for
from store import Load, Sidecar, Store

REQUEST_SECONDS_MAX = 0.75
REQUESTS_PER_SECOND = 20


@contextmanager
def silent(_: Cluster, victim: Machine) -> Iterator[None]:
    """Power loss on a LAN, where ARP fails after a while."""
    victim.power_off()
    yield
    victim.boot()


@contextmanager
def dropped(cluster: Cluster, victim: Machine) -> Iterator[None]:
    """Power loss behind a router, where packets vanish without an error."""

    def set_arp_entries(state: str) -> None:
        for inside, link in [("", "lan"), *((other.inside, "eth0") for other in cluster.others(victim))]:
            shell(f"{inside} ip neighbour replace {victim.address} lladdr {victim.mac} dev {link} nud {state}")

    set_arp_entries("permanent")
    with silent(cluster, victim):
        yield
        set_arp_entries("stale")


@contextmanager
def frozen(_: Cluster, victim: Machine) -> Iterator[None]:
    """A process that hangs, while its kernel acknowledges packets."""
    os.kill(victim.node.pid, signal.SIGSTOP)
    yield
    os.kill(victim.node.pid, signal.SIGCONT)


@contextmanager
def rolling(cluster: Cluster, victim: Machine) -> Iterator[None]:
    for machine in [victim, *cluster.others(victim)]:
        machine.restart()
        machine.until_ready()
    yield


@contextmanager
def returns(cluster: Cluster, victim: Machine) -> Iterator[None]:
    """A reboot that takes 10 s, after which the machine rejects its former connections."""
    with silent(cluster, victim):
        time.sleep(10)
    victim.until_ready()
    yield


FAILURES: dict[str, Event] = {"silent": silent, "dropped": dropped, "frozen": frozen, "killed": Cluster.killed, "cut-off": Cluster.cut_off}
EVENTS = {f"{name}-{role}": event for name, event in FAILURES.items() for role in ("leader", "follower")}
EVENTS |= {"rolling": rolling, "returns": returns, "removed": Cluster.removed}


def play(cluster: Cluster, name: str, seconds: int) -> Load:
    """Causes an event, repairs it after `seconds`, and returns the requests of the whole time."""
    load = Load(REQUESTS_PER_SECOND)

    # Wait until the sidecar has returned to its first node, or it could leave the victim before the event.
    victim = cluster.machines[0]
    cluster.make_leader(cluster.machines[1] if name.endswith("follower") else victim)
    wait_for(f"the use of {victim.name}", lambda: cluster.busiest() is victim)

    with EVENTS[name](cluster, victim):
        load.until_more_requests(seconds * REQUESTS_PER_SECOND)
    victim.until_ready()

    print(f"{name}: {load.finish()}", flush=True)
    return load


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    parser.add_argument("--events", nargs="+", choices=EVENTS, default=list(EVENTS))
    parser.add_argument("--seconds", type=int, default=15, help="duration of each event; the sidecar tests a failed node after 10")
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc):
        cluster = Cluster()
        Sidecar()
        store = Store()
        loads = [play(cluster, name, options.seconds) for name in options.events]
        store.check()

    if any(load.errors or max(load.durations) > REQUEST_SECONDS_MAX for load in loads):
        sys.exit(f"S3 requests have failed, or took more than {REQUEST_SECONDS_MAX} s")


if __name__ == "__main__":
    main()
