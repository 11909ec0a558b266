"""Runs a cluster of two different programs. Each of them leads, is killed, and catches up from a Raft snapshot of the other."""

import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from deployment import MEMBERS, Node, running
from processes import wait_for
from released_check import raft_snapshot_index, verify_listed, verify_store
from released_roll import Load, wait_for_progress
from server import Program

# More log entries than a leader keeps before its latest Raft snapshot.
MISSED_ENTRIES = 1500
SECONDS_MAX = 600


def metric(node: Node, name: str) -> float:
    values = re.findall(rf"(?m)^{name} (\S+)$", node.send("GET /v1/metrics").body.decode())
    node.require(values, f"the metric {name} is missing")
    return float(values[0])


def make_leader(node: Node) -> None:
    if not metric(node, "kes_raft_is_leader"):
        node.command(f"cluster transfer-leadership {node.name}")
    wait_for(f"{node.name} to lead", lambda: metric(node, "kes_raft_is_leader"))


def leave_behind(killed: Node, leader: Node) -> None:
    """Kills a node, and changes a key until that node needs a Raft snapshot from `leader`."""
    needed = metric(killed, "kes_raft_last_log_index") + MISSED_ENTRIES
    killed.kill()
    wait_for("a new leader", lambda: leader.send("GET /v1/key/describe/edited").ok and leader.send("PUT /v1/key/enable/edited").ok)
    make_leader(leader)

    def has_shorter_log() -> bool:
        for verb in ["disable", "enable"] * 250:
            leader.call(f"PUT /v1/key/{verb}/edited")
        return raft_snapshot_index(leader) > needed

    wait_for("a shorter log", has_shorter_log, SECONDS_MAX)


def catch_up(node: Node, leader: Node) -> None:
    needed = raft_snapshot_index(leader)
    node.start()
    node.wait_until_ready()

    wait_for("the Raft snapshot", lambda: raft_snapshot_index(node) >= needed)
    node.require(metric(node, "kes_snapshot_write_seconds_count") == 0, "the snapshot is its own, not that of the leader")


def mix(two_nodes: Program, one_node: Program, directory: Path) -> str:
    store = json.loads((directory / "expect.json").read_bytes())["stores"]["cluster"]
    done = threading.Event()
    with running(two_nodes, directory, *MEMBERS) as nodes, ThreadPoolExecutor(1) as pool:
        first, _, last = nodes
        last.stop()
        last.program = one_node
        last.start()
        last.wait_until_ready()
        first.call("PUT /v1/key/create/edited")

        load = Load(0, nodes, waits=True)
        task = pool.submit(load.run, store, done)
        try:
            for killed, successor in ((last, first), (first, last)):
                make_leader(killed)
                wait_for_progress(load, task)
                leave_behind(killed, successor)
                catch_up(killed, successor)
        finally:
            done.set()
        task.result()

        for node in nodes:
            verify_store(node, store)
            verify_listed(node, load.created)
    return f"each program has led, was killed and has caught up: {load.requests} requests, {len(load.created)} keys created, 0 failed"
