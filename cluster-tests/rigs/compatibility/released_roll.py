"""Upgrades, downgrades and upgrades a cluster of three, one node at a time, while clients use it."""

import itertools
import json
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from deployment import MEMBERS, Node, require, running
from outcome import Json, Outcome
from released_check import verify_keys, verify_listed
from processes import repeat, wait_for
from server import Program

CLIENTS = 4
DECRYPTIONS_PER_CREATION = 19


def is_response(outcome: Outcome) -> bool:
    """Returns whether a client accepts the outcome, instead of failing over to the next node."""
    return 0 < outcome.status < 500


class Load:
    """A client that decrypts and creates keys at all nodes in turn."""

    def __init__(self, number: int, nodes: list[Node]) -> None:
        self.number = number
        self.connections = itertools.cycle([node.connect() for node in nodes])
        self.created: set[str] = set()
        self.requests = self.failovers = 0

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
            outcome = next(self.connections).send_once(route, body, {})
            self.failovers += not is_response(outcome)
            return outcome

        self.requests += 1
        return repeat(attempt, is_response)


def wait_for_progress(load: Load, task: Future[None]) -> None:
    """Waits until the client has created a key for each node. Raises the client's failure if it has stopped."""
    goal = len(load.created) + len(MEMBERS)
    wait_for("new keys", lambda: task.done() or len(load.created) >= goal)
    if task.done():
        task.result()


def roll(old: Program, new: Program, directory: Path) -> str:
    store = json.loads((directory / "expect.json").read_bytes())["stores"]["cluster"]
    done = threading.Event()
    with running(old, directory, *MEMBERS) as nodes, ThreadPoolExecutor(CLIENTS) as pool:
        loads = [Load(number, nodes) for number in range(CLIENTS)]
        tasks = {load: pool.submit(load.run, store, done) for load in loads}
        try:
            for program, node in itertools.product((new, old, new), nodes):
                node.stop()
                node.program = program
                node.start()
                node.wait_until_ready()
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
    return f"upgraded, downgraded, upgraded: {requests} requests, {len(created)} keys created, {failovers} failovers, 0 failed"
