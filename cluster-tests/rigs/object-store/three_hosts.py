#!/usr/bin/env python3
"""Follows "Move to three hosts" with a real MinIO, from the node of "Try it" or from that of one machine.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
import re
from pathlib import Path

from machines import OWN_ADDRESS, Cluster, Service, shell, workspace
from manual_pages import commands
from store import GRANT, Store

ORIGINS = {"getting-started": "kes init --audit", "one-machine": f"kes init --audit --hosts {OWN_ADDRESS}"}


def block(number: int) -> str:
    return re.sub(r"node(\d)\.example\.org", r"10.77.0.\1", commands("operate/restore.md", "Move to three hosts", number))


def start_single_node(init: str) -> Service:
    """Starts the node with a copy of its configuration, whose paths stand in for the mounts of a container."""
    shell(f"{init}; mkdir volume")
    config = Path("kes-cluster/node1/config.yml").read_text().replace("/etc/kes", f"{Path.cwd()}/kes-cluster/node1")
    Path("single.yml").write_text(re.sub("/var/(log|lib|backups)/kes", f"{Path.cwd()}/volume", config))

    node = Service("single")
    node.run("exec kes server --config single.yml")
    shell(f"kes cluster status --wait; kes cluster save-id; {GRANT}")
    return node


def move(init: str) -> None:
    node = start_single_node(init)
    store = Store()
    store.check()
    api_key = Path("minio-access/apikey").read_text()

    for process in store.processes.values():
        process.stop()
    shell(block(1))
    node.stop()

    cluster = Cluster(block(2))
    # The playbook needs systemd. `rigs/ansible/check.sh` runs it.
    shell("kes cluster status --wait; kes cluster snapshot restore moved.snapshot")
    shell(block(3))
    assert Path("minio-access/apikey").read_text() == api_key

    cluster.machines[0].node.kill()
    shell("kes key create another-key")
    assert store.start()
    store.check()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    parser.add_argument("origin", choices=ORIGINS)
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc):
        move(ORIGINS[options.origin])
    print(f"{options.origin}: passed")


if __name__ == "__main__":
    main()
