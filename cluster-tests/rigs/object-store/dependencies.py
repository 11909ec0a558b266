#!/usr/bin/env python3
"""Lets one thing hang that the nodes depend on, and checks that MinIO keeps working behind its sidecar.

Run it as root, through `scripts/testing/isolate.sh --loopback`. The nodes have host names.
"""

import argparse
import json
import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from hangs import DOMAIN, NameServer, mounted, silent_service, start_name_servers
from machines import Cluster, attempt, shell, succeeds, workspace
from outside_services import check_login, check_provider, start_openbao
from processes import wait_for
from store import Load, Sidecar, Store, request

RECOVERY_SECONDS_MAX = 30
DIAGNOSIS_SECONDS_MAX = 15
CREATE_SECONDS_MAX = 3
# The number of threads that reference/limits.md states for two workers.
THREADS_MAX = 32
REQUESTS_PER_SECOND = 10


class Site:
    """Three nodes, the sidecar and MinIO."""

    def __init__(self, edit: str = "", section: str = "", prepare: str = "") -> None:
        """Changes each configuration with the sed script `edit`, appends `section`, and runs the shell script `prepare`."""
        os.environ.update(KES_WORKERS="2")
        Path("edit.sed").write_text(edit)
        Path("section.yml").write_text(section)
        self.cluster = Cluster(
            f"""kes init --audit --hosts node1.{DOMAIN},node2.{DOMAIN},node3.{DOMAIN}
            for node in node1 node2 node3; do
                sed -i -f <(sed s/NODE/$node/ edit.sed) kes-cluster/$node/config.yml
                cat section.yml >>kes-cluster/$node/config.yml
            done
            {prepare}""",
            DOMAIN,
        )
        self.machines = self.cluster.machines
        self.sidecar = Sidecar()
        self.store = Store()
        self.store.check()

    def check_threads(self) -> None:
        processes = [*(machine.node for machine in self.machines), self.sidecar]
        counts = [len(os.listdir(f"/proc/{process.pid}/task")) for process in processes]
        print(f"threads of the nodes and the sidecar: {counts}")
        assert max(counts) <= THREADS_MAX

    def reads(self) -> bool:
        with suppress(OSError):
            return all(request("GET", path) == content for path, content in self.store.objects.items())
        return False

    def restart_one_by_one(self, finding: str | None) -> None:
        """Reloads and restarts the nodes under load. The diagnosis must first report the code `finding`."""
        load = Load(REQUESTS_PER_SECOND)
        if finding:
            until_finding(finding)
        shell("kes reload")
        self.check_threads()

        for machine in self.machines:
            machine.restart()
            machine.until_ready()
            load.until_more_requests(REQUESTS_PER_SECOND)
        finish(load)

    def restart_everything(self) -> None:
        for process in [*(machine.node for machine in self.machines), self.sidecar, *self.store.processes.values()]:
            process.kill()

        began = time.monotonic()
        for machine in self.machines:
            machine.start()
        self.sidecar.restart()
        wait_for("the store", lambda: self.store.start() and self.reads())
        check_time("the store works after a restart of everything", began, RECOVERY_SECONDS_MAX)

        self.store.check()
        self.check_threads()

    def check_restarts(self, finding: str | None = None) -> None:
        self.restart_one_by_one(finding)
        self.restart_everything()


def finish(load: Load) -> None:
    print(load.finish())
    assert not load.errors


def check_time(what: str, began: float, limit: float) -> None:
    seconds = time.monotonic() - began
    print(f"{what}: {seconds:.1f} s")
    assert seconds < limit


def findings() -> dict[str, str]:
    return {finding["code"]: finding["message"] for finding in json.loads(attempt("kes diagnose --json").stdout)["findings"]}


def until_finding(code: str, text: str = " ") -> None:
    wait_for(f"the finding {code}", lambda: text in findings().get(code, ""))


def first_name_server(name_servers: list[NameServer]) -> None:
    site = Site()
    name_servers[0].is_silent = True
    site.check_restarts("name_lookup")


def snapshot_folder(_: list[NameServer]) -> None:
    with mounted("shared") as mount:
        site = Site(f"s|/var/backups/kes.*|{Path.cwd()}/shared|")
        wait_for("a snapshot", lambda: succeeds("kes cluster snapshot ls | grep -F .snapshot"))
        mount.hang()
        site.check_restarts("folder_not_responding")

        shell("rm shared-files/*")
        mount.resume()
        wait_for("a new snapshot", lambda: succeeds("ls shared/*.snapshot"))


def audit_folder(_: list[NameServer]) -> None:
    with mounted("logs") as mount:
        site = Site(f"s|/var/log/kes/audit|{Path.cwd()}/logs/NODE|")
        mount.hang()
        site.check_restarts("folder_not_responding")

        mount.resume()
        wait_for("the audit logs", lambda: "audit_not_writable" not in findings())
        search = attempt("kes audit search")
        print(search.stderr)
        assert search.returncode == 1 and "decrypt" in search.stdout, search


def audit_remount(_: list[NameServer]) -> None:
    """The mount of a required audit log fails, and is mounted again. One node starts in between."""
    with mounted("logs") as mount:
        site = Site(f"s|/var/log/kes/audit|{Path.cwd()}/logs/NODE|; s|best-effort|required|")
        mount.unmount()
        site.machines[2].restart()
        site.machines[2].until_ready()
        mount.mount()

        for machine in site.machines:
            wait_for("a data key", partial(succeeds, f"kes key dek --server {machine.url} minio-default"))
        site.store.check()
        for machine in site.machines:
            machine.node.stop()
            shell(f"grep -q /generate/ logs/{machine.name}.jsonl; kes audit verify logs/{machine.name}.jsonl")


def bucket(_: list[NameServer]) -> None:
    with silent_service() as address:
        settings = {"url": "s3://backups/kes", "endpoint": f"http://{address}", "credentials": {"accesskey": "a", "secretkey": "b"}}
        Site(f"s|directory: /var/backups/kes.*|s3: {json.dumps(settings)}|").check_restarts()


def collector(_: list[NameServer]) -> None:
    with silent_service() as address:
        endpoint = {"endpoint": f"http://{address}"}
        settings = {"traces": {**endpoint, "protocol": "grpc", "sampling": 1}, "metrics": {**endpoint, "interval": "1s"}}
        Site(section=f"telemetry: {json.dumps(settings)}\n").check_restarts()


def syslog(_: list[NameServer]) -> None:
    with silent_service() as address:
        Site(f"s|^audit:|&\\n  syslog: {{address: 'tls://{address}'}}|").check_restarts()


def all_name_servers(name_servers: list[NameServer]) -> None:
    """The network fails until the nodes and the sidecar have given up their connections."""
    site = Site()
    for server in name_servers:
        server.is_silent = True

    shell("for node in node1 node2 node3; do ip link set $node nomaster; done")
    for inside in ["", *(machine.inside for machine in site.machines)]:
        script = f"! {inside} ss -Htn state established dport = 7373 or dport = 7374 | grep ."
        wait_for("the end of all connections", partial(succeeds, script))
    shell("for node in node1 node2 node3; do ip link set $node master lan; done")

    began = time.monotonic()
    wait_for("a quorum", lambda: succeeds("mc admin kms key create admin9001 minio-$RANDOM") and site.reads())
    check_time("the store reads and creates keys", began, RECOVERY_SECONDS_MAX)
    site.check_threads()

    load = Load(REQUESTS_PER_SECOND)
    site.machines[0].node.kill()
    load.until_more_requests(5 * REQUESTS_PER_SECOND)
    finish(load)


def slow_lookups(name_servers: list[NameServer]) -> None:
    """Each lookup takes 5 s, also those for the unseal service, the issuer and the provider."""
    unseal, transit = start_openbao()
    wrap = """kes cluster root-key wrap --config kes-cluster/node1/config.yml --key kes-cluster/node1/root.key --out wrapped
        for node in kes-cluster/node?; do cp wrapped $node/root.key; done"""
    site = Site(f"s|^  root_key:|&\\n    unseal: {unseal}|", f"transit: {transit}\n", wrap)

    name_servers[0].is_silent = True
    site.restart_everything()
    check_login(site.machines[0].url)
    check_provider()


def data_disk(leader: int, _: list[NameServer]) -> None:
    """The disk of the node that the sidecar prefers hangs."""
    with mounted("volume") as mount:
        site = Site(prepare="sed -i s,/var/lib/kes,$PWD/volume, kes-cluster/node1/config.yml")
        site.cluster.make_leader(site.machines[leader])
        load = Load(REQUESTS_PER_SECOND)

        mount.hang()
        began = time.monotonic()
        attempt(f"timeout 3 kes key create first --server {site.machines[leader].url}")
        until_finding("disk_not_responding", "volume/data")
        check_time("the diagnosis names the disk", began, DIAGNOSIS_SECONDS_MAX)
        assert "survives no further failure" in findings()["failure_tolerance"]

        longest = 0.0
        for number in range(20):
            began = time.monotonic()
            shell(f"kes key create key{number}; mc admin kms key create admin9001 minio-{number}")
            longest = max(longest, time.monotonic() - began)
        print(f"the longest pair of creates by kes and by MinIO: {longest:.1f} s")
        assert longest < CREATE_SECONDS_MAX
        site.check_threads()

        mount.resume()
        site.machines[0].until_ready()
        finish(load)


EVENTS: dict[str, Callable[[list[NameServer]], None]] = {
    "name-server": first_name_server,
    "snapshot-folder": snapshot_folder,
    "audit-folder": audit_folder,
    "audit-remount": audit_remount,
    "bucket": bucket,
    "collector": collector,
    "syslog": syslog,
    "all-name-servers": all_name_servers,
    "slow-lookups": slow_lookups,
    "leader-disk": partial(data_disk, 0),
    "follower-disk": partial(data_disk, 1),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc", "bao"):
        parser.add_argument(program)
    parser.add_argument("event", choices=EVENTS)
    options = parser.parse_args()

    print(f"what hangs: {options.event}")
    with workspace(kes=options.kes, minio=options.minio, mc=options.mc, bao=options.bao):
        EVENTS[options.event](start_name_servers())


if __name__ == "__main__":
    main()
