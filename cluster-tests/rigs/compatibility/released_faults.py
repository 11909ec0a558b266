"""Lets one program lead two followers of another one through a lost disk, a power cut, slow disks and slow links."""

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from deployment import MEMBERS, PORTS, Node, require, running
from processes import repeat, wait_for
from released_check import verify_store
from released_mix import make_leader, metric
from server import Program
from slow_link import slow_link_to

FAULTY_DISK = Path(__file__).resolve().parents[2] / "harness/machine/faulty_disk.c"
# Seconds without a create after a killed leader, as in cluster-tests/simulation/slow_cluster.rs.
FAILOVER_LIMITS = {"links": 5, "disks": 20}


def restart(node: Node, **variables: str) -> None:
    node.stop()
    node.start(**variables)
    node.wait_until_ready()


@contextmanager
def disk_fault(directory: Path, name: str) -> Iterator[None]:
    """Gives a fault of faulty_disk.c to the nodes that have loaded that library."""
    (directory / name).touch()
    try:
        yield
    finally:
        (directory / name).unlink()


def create(node: Node, key: str) -> None:
    """Repeats a create until the key exists. An attempt without a response may have created it."""
    outcome = repeat(lambda: node.send(f"PUT /v1/key/create/{key}"), lambda outcome: outcome.ok or outcome.status == 400)
    node.require(outcome.ok or b"already exists" in outcome.body, f"cannot create {key}: {outcome}")


def verify_same_key(nodes: list[Node], key: str) -> None:
    data_key = nodes[-1].call(f"PUT /v1/key/generate/{key}", {})
    for node in nodes:
        decrypted = node.call(f"PUT /v1/key/decrypt/{key}", {"ciphertext": data_key["ciphertext"]})
        node.require(decrypted["plaintext"] == data_key["plaintext"], f"{key} is another key")


def replace_member(leader: Node, member: Node) -> None:
    make_leader(leader)
    member.kill()
    shutil.rmtree(member.directory / f"data-{member.name}")
    member.start()
    wait_for("the empty node", lambda: member.send("GET /v1/live").ok)
    leader.command(f"cluster replace {member.name}")
    member.wait_until_ready()


def cut_power_during_fsync(nodes: list[Node], library: Path) -> str:
    """Cuts the power of the first node while it leads, and waits for the fsync of a new key."""
    leader, follower, _ = nodes
    data, copy = leader.directory / f"data-{leader.name}", leader.directory / "before-the-fsync"
    restart(leader, LD_PRELOAD=str(library))
    make_leader(leader)
    create(leader, "before-the-cut")
    last_index = metric(leader, "kes_raft_last_log_index")

    with ThreadPoolExecutor(1) as pool, disk_fault(leader.directory, "hanging-fsyncs"):
        shutil.copytree(data, copy)
        request = pool.submit(leader.connect().send_once, "PUT /v1/key/create/during-the-cut", None, {})
        wait_for("another leader", lambda: any(metric(node, "kes_raft_is_leader") for node in nodes[1:]))
        leader.kill()
        require(not request.result().ok, "a key was acknowledged that the disk of its node lacks")

    # The disk has lost everything that was not synced.
    shutil.rmtree(data)
    copy.rename(data)
    leader.start()
    leader.wait_until_ready()
    require(metric(leader, "kes_raft_last_log_index") > last_index, "the former leader has not caught up")

    has_left_early = follower.send("GET /v1/key/describe/during-the-cut").ok
    create(leader, "during-the-cut")
    verify_same_key(nodes, "during-the-cut")
    return f"the entry {'had' if has_left_early else 'had not'} left before the power cut"


def serve_slowly(nodes: list[Node], component: str) -> str:
    """Creates a key at each node, and kills the leader. Returns how long nothing could be created."""
    leader, follower, _ = nodes
    # The nodes have yet to measure the delay, so the leader may change.
    create(leader, f"first-on-slow-{component}")
    make_leader(leader)
    for node in nodes:
        node.wait_until_ready()
        node.call(f"PUT /v1/key/create/slow-{component}-{node.name}")

    leader.require(metric(leader, "kes_raft_is_leader"), f"the leader has changed on slow {component}")
    leader.kill()
    killed_at = time.monotonic()
    create(follower, f"after-slow-{component}")
    outage = time.monotonic() - killed_at
    require(outage <= FAILOVER_LIMITS[component], f"no key was created for {outage:.1f} s on slow {component}")
    return f"a failover on slow {component} took {outage:.1f} s"


def faults(of_leader: Program, of_followers: Program, directory: Path) -> str:
    store = json.loads((directory / "expect.json").read_bytes())["stores"]["cluster"]
    library = directory / "faulty_disk.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, FAULTY_DISK], check=True)

    with running(of_followers, directory, *MEMBERS) as nodes:
        leader = nodes[0]
        leader.program = of_leader
        restart(leader)
        replace_member(leader, nodes[2])
        results = [cut_power_during_fsync(nodes, library)]

        for node in nodes:
            restart(node, LD_PRELOAD=str(library))
        make_leader(leader)
        with disk_fault(directory, "slow-fsyncs"):
            results.append(serve_slowly(nodes, "disks"))

        ports = [PORTS[name] + 1 for name in MEMBERS]
        routes = "".join(f"    127.0.0.1:{port}: 127.0.0.1:{slow_link_to(port)}\n" for port in ports)
        for node in nodes:
            config = directory / f"{node.name}.yml"
            config.write_text(config.read_text().replace("\ncluster:\n", f"\ncluster:\n  routes:\n{routes}"))
            restart(node)
        results.append(serve_slowly(nodes, "links"))

        restart(leader)
        for node in nodes:
            verify_store(node, store)
            node.require(not node.has_logged("An old disk"), "the log reports a divergence")
    return f"{of_leader.name} has led {of_followers.name}, and replaced a member; {'; '.join(results)}"
