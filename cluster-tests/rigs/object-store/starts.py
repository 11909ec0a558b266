#!/usr/bin/env python3
"""Restarts MinIO during failures and mistakes, and checks that it never stores plain text.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
import json
import random
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from machines import Cluster, Event, Machine, shell, workspace
from processes import wait_for
from store import GRANT, KES_RULES, Load, Sidecar, Store


@contextmanager
def empty(cluster: Cluster, victim: Machine) -> Iterator[None]:
    cluster.replace_disk(victim)
    yield
    shell(f"kes cluster remove {victim.name}")
    cluster.join(victim)


@contextmanager
def configured(victim: Machine, change: str) -> Iterator[None]:
    """Runs a node with a configuration that the sed script `change` has edited."""
    shell(f"cd kes-cluster/{victim.name}; sed '{change}' config.yml >changed.yml")
    victim.restart("changed.yml")
    yield
    victim.restart()


@contextmanager
def sealed(_: Cluster, victim: Machine) -> Iterator[None]:
    shell(f"cd kes-cluster/{victim.name}; rm -f shared.key; kes cluster root-key split --shares 2 --threshold 2 --out shared.key --key root.key")
    with configured(victim, "s,/root.key,/shared.key,"):
        victim.until_phase("sealed")
        yield


@contextmanager
def restarted_alone(cluster: Cluster, victim: Machine) -> Iterator[None]:
    with cluster.cut_off(victim):
        victim.restart()
        victim.until_phase("starting")
        yield


def without_quorum(phase: str, setting: str = "") -> Event:
    @contextmanager
    def event(cluster: Cluster, victim: Machine) -> Iterator[None]:
        with configured(victim, rf"s/^cluster:/&\n  stale_reads: 3s\n  {setting}/"):
            victim.until_ready()
            with cluster.cut_off(victim):
                victim.until_phase(phase)
                yield

    return event


@contextmanager
def audit_log_lost(_: Cluster, victim: Machine) -> Iterator[None]:
    volume = f"kes-cluster/{victim.name}/volume"
    shell(f"rm -rf {volume}; mkdir {volume}")
    with configured(victim, "s/best-effort/required/; s,/audit.jsonl,/volume&,"):
        victim.until_ready()
        shell(f"mv {volume} $(mktemp -d -p .); touch {volume}")
        victim.until_phase("audit log not writable")
        yield


@contextmanager
def restore(cluster: Cluster, _: Machine) -> Iterator[None]:
    shell("kes cluster snapshot save --force backup")
    for machine in cluster.machines:
        machine.power_off()

    shell("rm -rf kept kes-cluster/*/{data,*.snapshot}; mkdir kept; mv kes-cluster kept; kes init --from kept/kes-cluster")
    cluster.boot()
    yield
    shell("kes cluster snapshot restore backup")


@contextmanager
def outage(cluster: Cluster, _: Machine) -> Iterator[None]:
    for machine in cluster.machines:
        machine.node.kill()
    yield
    for machine in cluster.machines:
        machine.start()


def commands(cause: str, repair: str) -> Event:
    @contextmanager
    def event(_cluster: Cluster, _victim: Machine) -> Iterator[None]:
        # After the removal of a member, a withdrawal of access counts as unconfirmed for some minutes.
        shell(f"{cause} || [ $? = 3 ]")
        yield
        shell(f"{repair} || [ $? = 3 ]")

    return event


revoked = commands("kes access revoke minio", f"{GRANT} --reuse")


@contextmanager
def revoked_and_empty(cluster: Cluster, victim: Machine) -> Iterator[None]:
    with empty(cluster, victim), revoked(cluster, victim):
        yield


FORBID_CREATION = """kes policy create --force minio - <<<'{"allow": ["/v1/key/generate/*", "/v1/key/decrypt/*", "/v1/status"]}'"""

# The policy of MinIO's documentation for KES, with which MinIO may create its default key.
KES_POLICY = f"kes policy create --force minio - <<<'{json.dumps({'allow': KES_RULES})}'"

# Each way to withdraw the default key without `--yes` must fail, even after the removal of its protection.
UNCONFIRMED = """kes key rotate minio-default; kes key edit --deletion-allowed true minio-default
    for command in 'rm minio-default' 'version '{disable,rm,purge}' minio-default 1'; do
        { ! setsid -w kes key $command; } 2>&1 | grep -e "add '--yes'"
    done; kes access grant minio"""

# One node responds with 503. MinIO must start.
ONE_NODE: dict[str, Event] = {
    "empty": empty,
    "sealed": sealed,
    "removed": Cluster.removed,
    "restarted-alone": restarted_alone,
    "stale": without_quorum("stale"),
    "decrypt-only": without_quorum("decrypt only", "without_quorum: decrypt"),
    "audit-log-lost": audit_log_lost,
}

# MinIO may use its default key, but not create it. It must start.
NO_CREATION: dict[str, Event] = {
    "no-creation": commands(FORBID_CREATION, f"{GRANT} --force"),
    "unconfirmed-removals": commands(UNCONFIRMED, "kes access grant minio"),
}

# MinIO must exit.
NO_ACCESS: dict[str, Event] = {
    "revoked": revoked,
    "revoked-and-empty": revoked_and_empty,
    "other-keys": commands("kes access grant minio --keys other --force", f"{GRANT} --force"),
    "disabled-key": commands("kes key disable minio-default", "kes key enable minio-default"),
    "missing-key": commands(
        "kes key edit --deletion-allowed true minio-default; kes key rm --yes minio-default",
        "kes key restore minio-default; kes access grant minio",
    ),
    "removed-key": commands(
        f"{KES_POLICY} || [ $? = 3 ]; kes key edit --deletion-allowed true minio-default; kes key rm --yes minio-default",
        f"kes key restore minio-default; {GRANT} --force",
    ),
    "outage": outage,
    "restore": restore,
}

# MinIO gets a data key, but can't decrypt its configuration. Only the bucket's own rule prevents plain text.
NO_CONFIGURATION: dict[str, Event] = {
    "disabled-version": commands(
        "kes key rotate minio-default; kes key version disable --yes minio-default 1", "kes key version enable minio-default 1"
    ),
    "no-decryption": commands("""kes policy create --force minio - <<<'{"allow": ["/v1/key/generate/*", "/v1/status"]}'""", f"{GRANT} --force"),
}


# MinIO keeps running, and no S3 request may fail.
UNDER_LOAD: dict[str, Event] = {"removed-under-load": Cluster.removed, "killed-under-load": Cluster.killed}

EVENTS = ONE_NODE | UNDER_LOAD | NO_CREATION | NO_ACCESS | NO_CONFIGURATION


class Suite:
    def __init__(self, processes: int, starts: int, has_sidecar: bool) -> None:
        self.starts = starts
        self.cluster = Cluster()
        shell(GRANT)
        self.sidecar = Sidecar() if has_sidecar else None
        self.store = Store(processes)
        self.store.check()
        # An older MinIO has tried to create its default key.
        assert "denied" not in shell("kes diagnose --json || true")

    def play(self, name: str, victim: Machine) -> None:
        if name in UNDER_LOAD:
            self.serve_during(EVENTS[name])
        else:
            with EVENTS[name](self.cluster, victim):
                self.start_during(name, victim)
                if self.sidecar:
                    # Repeat the start as after a reboot of MinIO's host.
                    self.sidecar.restart()
                    self.start_during(name, victim)

        for machine in self.cluster.machines:
            machine.until_ready()
        if name in NO_CONFIGURATION:
            self.store.restart()
        wait_for("MinIO to stay up", self.store.start)
        self.store.check()

    def start_during(self, name: str, victim: Machine) -> None:
        for _ in range(self.starts):
            if name in ONE_NODE:
                wait_for(f"a start that uses {victim.name}", lambda: self.start_beside(victim))
            elif name in NO_CREATION:
                assert self.store.restart(), "MinIO has exited"
                self.store.check()
            elif name in NO_ACCESS:
                assert not self.store.restart(), "MinIO has started without access"
            else:
                assert self.store.restart(), "MinIO has exited"
                for port in self.store.processes:
                    # A rejected object is safe too.
                    with suppress(OSError):
                        self.store.write_marked("rule", port)

    def start_beside(self, victim: Machine) -> bool:
        """Restarts and checks MinIO. Returns whether it has contacted the victim, which is random without a sidecar."""
        assert self.store.restart(), "MinIO has exited"
        connections = shell(f"ss -Htn state established dst {victim.address}:7373")
        self.store.check()
        return bool(connections or self.sidecar)

    def serve_during(self, event: Event) -> None:
        # Restart MinIO, because it avoids a node for 30 s after the previous event.
        assert self.store.restart(), "MinIO has exited"
        load = Load(per_second=40)
        with event(self.cluster, self.cluster.busiest()):
            load.until_more_requests(200)
            print("  ", load.finish(), flush=True)
        assert not load.errors, "S3 requests have failed"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    parser.add_argument("--events", nargs="+", choices=EVENTS, default=list(EVENTS))
    parser.add_argument("--starts", type=int, default=1, help="number of starts during each event")
    parser.add_argument("--seed", type=int, help="plays four random events, with four MinIO processes")
    parser.add_argument("--sidecar", action="store_true", help="connects MinIO through a sidecar")
    parser.add_argument("--creates-first", action="store_true", help="for a MinIO before 2024-04-18, whose first request is a create")
    options = parser.parse_args()
    if options.creates_first:
        # That policy denies the create too.
        NO_ACCESS["no-decryption"] = NO_CONFIGURATION.pop("no-decryption")

    choices = random.Random(options.seed or 0)
    events = options.events if options.seed is None else choices.choices(options.events, k=4)
    with workspace(kes=options.kes, minio=options.minio, mc=options.mc):
        suite = Suite(1 if options.seed is None else 4, options.starts, options.sidecar)
        for name in events:
            print("--", name, flush=True)
            # A sidecar prefers the first node.
            suite.play(name, choices.choice(suite.cluster.machines[: 1 if options.sidecar else None]))
    print(f"{len(events)} events gave no plain text")


if __name__ == "__main__":
    main()
