"""Scenarios for the routes that manage a cluster."""

import re

from client import Client, case_name
from recording import Recording, restart, start, wait_for_port, wait_until_ready
from processes import repeat, wait_for
from server import DIRECTORY_KEYSTORE, cluster_node

# Disables the AWS KMS API, whose key would prevent the restore of a snapshot.
WITHOUT_AWS: dict[str, object] = {"aws_kms": {}}


def change(client: Client, route: str, body: object = None) -> None:
    """Records a request that a cluster rejects until its previous change is complete and all members respond."""
    outcome = repeat(lambda: client.send(route, body), lambda outcome: outcome.status not in (409, 503))
    client.record(case_name(route, body), outcome)


def members(recording: Recording) -> None:
    # Start all nodes at once, because a node without a cluster opens its port only after several seconds.
    nodes = {name: recording.prepare(cluster_node(name, joins=True)) for name in ("node2", "node3", "node4", "node5")}
    for node in nodes.values():
        node.server.start()
    first = recording.serve(cluster_node())

    def join(name: str, **fields: object) -> Client:
        node = nodes[name]
        wait_for_port(node)
        change(first, "POST /v1/cluster/join", {"name": name, "address": node.server.config["cluster"]["address"], **fields})
        wait_until_ready(node)
        return node

    join("node2", learner=True)
    change(first, "POST /v1/cluster/remove/node2", {"force": False, "superfluous": 1})
    change(join("node3", learner=True, superfluous=1), "POST /v1/cluster/leave", {"force": False, "superfluous": 1})
    wait_for_port(nodes["node4"])
    first.command(f"cluster join --learner node4 {nodes['node4'].server.config['cluster']['address']}")
    wait_until_ready(nodes["node4"])
    first.command("cluster remove node4")
    # Add a second voter last: on a busy machine, an election could otherwise interrupt the other cases.
    join("node5", learner=True)
    change(first, "POST /v1/cluster/promote/node5", {"force": False, "superfluous": 1})


def roles_and_essential_keys(recording: Recording) -> None:
    second = recording.prepare(cluster_node("node2", joins=True))
    second.server.start()
    first = recording.serve(cluster_node())
    change(first, "POST /v1/cluster/upgrade")
    first.kes("PUT /v1/key/create/essential")
    for action in ("add", "remove"):
        change(first, f"POST /v1/cluster/essential-key/{action}/essential")
    change(first, "POST /v1/cluster/end-takeover")
    wait_for_port(second)
    change(first, "POST /v1/cluster/join", {"name": "node2", "address": second.server.config["cluster"]["address"]})
    wait_until_ready(second)
    change(first, "POST /v1/cluster/transfer-leadership/node2")
    change(second, "POST /v1/cluster/demote/node1")
    change(second, "POST /v1/cluster/replace/node1")
    change(second, "POST /v1/cluster/admin/add/alice", {"identity": "a" * 64})
    change(second, "POST /v1/cluster/erase")


def backup(recording: Recording) -> None:
    client = recording.serve(cluster_node(snapshots={"directory": "."}))
    client.kes("PUT /v1/key/create/saved")
    client.command("backup copies --json")
    name = client.kes("GET /v1/cluster/backup/list").get("members", 0, "files", 0, "name")
    fetch = "GET /v1/cluster/backup/fetch?member=node1&name="
    client.record(fetch + "*", client.send(f"{fetch}{name}"))


def snapshots(recording: Recording) -> None:
    source = recording.serve(cluster_node())
    source.kes("PUT /v1/key/create/saved")
    source.kes("GET /v1/cluster/status")
    source.kes("POST /v1/cluster/upgrade")
    source.kes("GET /v1/cluster/snapshot/alone")
    snapshot = source.kes("GET /v1/cluster/snapshot").body
    source.kes("POST /v1/cluster/snapshot/inspect", snapshot)

    target = recording.serve(cluster_node() | WITHOUT_AWS)
    for kind, last_step in (("restore", "commit"), ("merge", "compare"), ("merge", "commit")):
        upload = target.kes(f"POST /v1/cluster/{kind}/begin").get("id")
        target.kes(f"PUT /v1/cluster/restore/data/{upload}/0", snapshot)
        target.kes(f"POST /v1/cluster/{kind}/{last_step}/{upload}")
        target.kes("GET /v1/key/describe/saved")

    target = recording.serve(cluster_node() | WITHOUT_AWS)
    (target.server.directory / "saved.snapshot").write_bytes(snapshot)
    target.command("cluster snapshot restore saved.snapshot")

    directory = source.server.directory
    source.command("cluster root-key new --out next.key")
    (directory / "root.key").write_text((directory / "next.key").read_text() + (directory / "root.key").read_text())
    restart(source, recording.program)
    change(source, "POST /v1/cluster/root-key/rotate")


def migration(recording: Recording) -> None:
    client = recording.serve(cluster_node(migrate=True) | DIRECTORY_KEYSTORE)
    client.kes("PUT /v1/key/create/migrated")

    def step() -> object:
        return client.send("GET /v1/cluster/status").get("migration", "step")

    for begin, end in (("into-cluster", "cut-over"), ("to-keystore", "roll-back")):
        change(client, f"POST /v1/cluster/migrate/{begin}")
        wait_for("a complete migration", lambda: step() == "complete")
        change(client, f"POST /v1/cluster/migrate/{end}")
        client.kes("GET /v1/key/describe/migrated")


def key_shares(recording: Recording) -> None:
    client = recording.prepare(cluster_node(root_key={"file": "split.key"}))
    output = client.command("cluster root-key split --shares 2 --threshold 2 --out split.key").body
    start(client)
    for share in re.findall(rb"kes:[\w:-]*share[\w:+/=-]+", output):
        client.kes("POST /v1/cluster/unseal", share + b"\n")
    wait_until_ready(client)


def bootstrap(recording: Recording) -> None:
    client = recording.prepare(cluster_node(id="1" * 32))
    start(client)
    change(client, "POST /v1/cluster/bootstrap")
    wait_until_ready(client)
