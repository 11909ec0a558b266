# mypy: ignore-errors
"""The incidents: how each is caused, and what the product must report."""

import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from stage import NODES, Stage

# Pause between the requests of a flood, which makes about 1000 a minute.
FLOOD = 0.05


@dataclass
class Incident:
    cause: Callable[[Stage], object]
    # Code of the finding that names the cause, and a text in that finding.
    finding: tuple[str, str]
    # Text that a new log line must have.
    log: str = ""
    # Alerts that must fire.
    alerts: tuple[str, ...] = ()
    # Alerts about true consequences, which may fire. Any other alert fails the incident.
    consequences: tuple[str, ...] = ()
    # Number of further diagnoses that must all have the finding.
    repetitions: int = 0
    # Arguments of `Stage.set_up`.
    setup: dict[str, str] = field(default_factory=dict)


def restart(stage: Stage, **variables: str) -> None:
    stage.kill("node3")
    stage.start("node3", **variables)


def wrong_clock(stage: Stage, offset: str) -> None:
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    restart(stage, LD_PRELOAD=str(library), FAKETIME=offset, FAKETIME_DONT_FAKE_MONOTONIC="1")


def full_disk(stage: Stage) -> None:
    subprocess.run(["fallocate", "-l", "220M", stage.home / "node2/ballast"], check=True)
    stage.send("admin", "create/new-{}")


def use_after(stage: Stage, *commands: str) -> None:
    """Encrypts with a key, runs `commands`, and then tries to decrypt again and again."""
    body = stage.kes("key", "encrypt", "app-2", "text")
    for command in commands:
        stage.kes(*command.split())
    stage.send("app", "decrypt/app-2", body=body)


def pause(stage: Stage, node: str, seconds: float) -> None:
    stage.processes[node].child.send_signal(signal.SIGSTOP)
    time.sleep(seconds)
    stage.processes[node].child.send_signal(signal.SIGCONT)


def slow_follower(stage: Stage) -> None:
    follower = max(set(NODES) - {stage.leader()})
    stage.repeat(0.3, lambda _: pause(stage, follower, 2))


def flood_before_newcomer(stage: Stage) -> None:
    for number in range(1100):
        stage.call("stranger", "node1", "PUT", f"/v1/key/generate/first-{number}")
    stage.send("stranger", "generate/key-{}", FLOOD)
    stage.send("newcomer", "generate/of-newcomer")


def bad_requests(stage: Stage) -> None:
    stage.send("app", "generate/missing-{}", 2 * FLOOD)
    stage.send("app", "decrypt/app-1", 2 * FLOOD, stage.kes("key", "encrypt", "app-2", "text"))


def edit_audit_log(stage: Stage) -> None:
    subprocess.run(["sed", "-i", "s/GET/PUT/", stage.home / "node2.audit"], check=True)


NO_QUORUM = ("KesNoLeader", "KesNoQuorum")
INCIDENTS = {
    "node-killed": Incident(
        lambda stage: stage.kill("node1"), ("member_stopped", "refused"), "no connection", ("KesDown",)),
    "two-nodes-killed": Incident(
        lambda stage: [stage.kill(node) for node in NODES[:2]], ("node_without_quorum", "stops serving keys in"),
        "stops serving keys in", ("KesDown", *NO_QUORUM)),
    "clock-3-hours": Incident(
        lambda stage: wrong_clock(stage, "+3h"), ("clock", "node3"), "the clocks of node3", ("KesClockWrong",)),
    "clock-9-days": Incident(
        lambda stage: wrong_clock(stage, "+9d"), ("clock", "node3"), "the clock of", ("KesClockWrong",), NO_QUORUM),
    "full-disk": Incident(full_disk, ("disk_full", "node2/data"), "node2/data", ("KesDiskNearlyFull",)),
    "expired-client-accepted": Incident(
        lambda stage: stage.send("expired", "generate/app-1"), ("expired_certificate", "CN=expired"), "CN=expired"),
    "expired-client-rejected": Incident(
        lambda stage: stage.send("expired", "generate/app-1"), ("rejected_certificate", "CN=expired"), "CN=expired",
        ("KesClientCertificateRejected",), setup={"auth": "on"}),
    "no-policy": Incident(
        lambda stage: stage.send("stranger", "generate/app-1"), ("denied", "/v1/key/generate/app-1"), "access denied"),
    "removed-key": Incident(
        lambda stage: use_after(stage, "key rm app-2"), ("removed_key", "kes key restore app-2"), "was removed at",
        ("KesUnusableKeyRequested",)),
    "disabled-version": Incident(
        lambda stage: use_after(stage, "key rotate app-2", "key version disable app-2 1"),
        ("disabled_key", "kes key version enable app-2 1"), "version 1", ("KesUnusableKeyRequested",)),
    "disabled-key": Incident(
        lambda stage: use_after(stage, "key disable app-2"), ("disabled_key", "kes key enable app-2"), "is disabled",
        ("KesUnusableKeyRequested",)),
    "downgrade": Incident(
        lambda stage: restart(stage, KES_TEST_LEVEL="5"), ("member_stopped", "kes --version"), "",
        ("KesDown",)),
    "stuck-upgrade": Incident(lambda stage: restart(stage, KES_TEST_LEVEL="7"), ("feature_level", "node1")),
    "slow-follower": Incident(
        slow_follower, ("process_paused", "did not run"), "did not run", ("KesProcessPaused",), NO_QUORUM, 10),
    "server-certificate": Incident(
        lambda stage: stage.install_certificate("node2", "tomorrow"), ("server_certificate", "node2"), "expires at",
        ("KesCertificateExpiring",)),
    "flood-one-path": Incident(
        lambda stage: stage.send("stranger", "generate/app-1", FLOOD), ("denied", "app-1"), "access denied",
        ("KesRequestsDenied",)),
    "flood-many-paths": Incident(flood_before_newcomer, ("denied", "of-newcomer"), "of-newcomer", ("KesRequestsDenied",)),
    "flood-bad-requests": Incident(bad_requests, ("missing_key", "missing-"), "reached its limit", ("KesClientErrors",)),
    "crash-loop": Incident(
        lambda stage: stage.repeat(15, lambda _: restart(stage)), ("crash_loop", "node3"),
        "without a shutdown", ("KesCrashLooping",)),
    "audit-log-edited": Incident(edit_audit_log, ("audit_changed", "node2"), "modified by", ("KesAuditLogChanged",)),
    "leader-changes": Incident(
        lambda stage: stage.repeat(9, lambda _: pause(stage, stage.leader(), 3)), ("leader_changes", "warning"),
        "starting an election", ("KesLeaderChanges", "KesProcessPaused")),
}
