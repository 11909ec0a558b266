"""Upgrades and downgrades clusters of three, one node at a time and the leader last, while clients use them."""

import itertools
import json
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from deployment import MEMBERS, Node, require, running
from outcome import Json, Outcome
from processes import repeat, wait_for
from released_check import verify_keys, verify_listed
from server import Program

CLIENTS = 4
# Lowest feature level at which the new program serves clients.
SERVED_LEVEL = 6
DECRYPTIONS_PER_CREATION = 19


def is_response(outcome: Outcome) -> bool:
    """Returns whether a client accepts the outcome, instead of failing over to the next node."""
    return 0 < outcome.status < 500


class Load:
    """A client that decrypts and creates keys at all nodes in turn. Unless it `waits`, it tries each node only once for a request."""

    def __init__(self, number: int, nodes: list[Node], *, waits: bool = False) -> None:
        self.number, self.waits = number, waits
        self.connections = itertools.cycle([node.connect() for node in nodes])
        self.created: set[str] = set()
        self.requests = self.failovers = 0
        self.longest_seconds = 0.0

    def run(self, store: Json, done: threading.Event) -> None:
        key, expected = next(iter(store["keys"].items()))
        plaintext, context, ciphertext = expected["uses"][0]
        body = json.dumps({"ciphertext": ciphertext, "context": context}).encode()
        while not done.is_set():
            for _ in range(DECRYPTIONS_PER_CREATION):
                outcome = self.send(f"PUT /v1/key/decrypt/{key}", body)
                require(outcome.ok and outcome.get("plaintext") == plaintext, f"a decryption has failed: {outcome}")
            self.create(f"rolled-{self.number}-{len(self.created)}")

    def create(self, key: str) -> None:
        failovers = self.failovers
        outcome = self.send(f"PUT /v1/key/create/{key}", None)
        # An attempt whose response was lost may have created the key.
        require(outcome.ok or (outcome.status == 400 and self.failovers > failovers), f"a creation has failed: {outcome}")
        self.created.add(key)

    def send(self, route: str, body: bytes | None) -> Outcome:
        def attempt() -> Outcome:
            connection = next(self.connections)
            connection.drop_if_closed()
            outcome = connection.send_once(route, body, {})
            self.failovers += not is_response(outcome)
            return outcome

        self.requests += 1
        began, failovers = time.monotonic(), self.failovers
        outcome = repeat(attempt, lambda outcome: is_response(outcome) or (not self.waits and self.failovers - failovers == len(MEMBERS)))
        self.longest_seconds = max(self.longest_seconds, time.monotonic() - began)
        return outcome


def wait_for_progress(load: Load, task: Future[None]) -> None:
    """Waits until the client has created a key for each node. Raises the client's failure if it has stopped."""
    goal = len(load.created) + len(MEMBERS)
    wait_for("new keys", lambda: task.done() or len(load.created) >= goal)
    if task.done():
        task.result()


def status(node: Node, field: str) -> Json:
    return node.call("GET /v1/cluster/status").get(field)


def roll(old: Program, new: Program, directory: Path) -> str:
    store = json.loads((directory / "expect.json").read_bytes())["stores"]["cluster"]
    with running(old, directory, *MEMBERS) as nodes:
        return replace_under_load(nodes, old, new, store)


def replace_under_load(nodes: list[Node], old: Program, new: Program, store: Json) -> str:
    """Upgrades the followers and goes back. Then upgrades, downgrades and upgrades all nodes."""
    done = threading.Event()
    with ThreadPoolExecutor(CLIENTS) as pool:
        loads = [Load(number, nodes) for number in range(CLIENTS)]
        tasks = {load: pool.submit(load.run, store, done) for load in loads}
        try:
            for program, count in ((new, 2), (old, 2), (new, 3), (old, 3), (new, 3)):
                leader = status(nodes[0], "leader")
                require(leader in MEMBERS, "the cluster has no leader")
                pending = [node for node in nodes if node.program is not program]
                for node in sorted(pending, key=lambda node: node.name == leader)[:count]:
                    replace_program(node, program)
                    for load, task in tasks.items():
                        wait_for_progress(load, task)
        finally:
            done.set()
        for task in tasks.values():
            task.result()

    created = {key for load in loads for key in load.created}
    for node in nodes:
        verify_keys(node, store)
        verify_listed(node, created)
    requests, failovers = sum(load.requests for load in loads), sum(load.failovers for load in loads)
    longest = max(load.longest_seconds for load in loads)
    return f"{requests} requests, {len(created)} keys created, {failovers} failovers, 0 failed, the longest took {longest:.1f} s"


def replace_program(node: Node, program: Program) -> None:
    node.stop()
    node.program = program
    node.start()
    node.wait_until_ready()
    wait_for(f"{node.name} to have level {SERVED_LEVEL}", lambda: status(node, "level") == SERVED_LEVEL)
