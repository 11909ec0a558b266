"""The list of scenarios, and the kinds of servers that get the cases of each API."""

import json
from collections.abc import Callable
from dataclasses import dataclass

import cases_aws
import cases_cluster
import cases_commands
import cases_kes
import cases_kv
import cases_signing
import cases_transit
import cases_upgrade
from client import Client
from recording import Recording, stop
from server import DIRECTORY_KEYSTORE, PORTS, cluster_node


@dataclass(frozen=True)
class Scenario:
    play: Callable[[Recording], None]
    # Whether the previous release rejects the configuration of the scenario.
    is_new: bool = False
    # Whether the new program continues with the data of a released one, instead of starting empty.
    upgrades: bool = False


def all_apis(client: Client) -> None:
    for cases in (cases_kes.keys, cases_kes.lifecycle, cases_kes.policies, cases_kes.monitoring):
        cases(client)
    for cases in (cases_transit.system, cases_transit.tokens, cases_transit.keys, cases_transit.encryption, cases_transit.digests):
        cases(client)
    for cases in (cases_aws.encryption, cases_aws.keys, cases_aws.attributes):
        cases(client)


def cluster(recording: Recording) -> None:
    client = recording.serve(cluster_node())
    all_apis(client)
    cases_transit.restore(client)
    client.kes("POST /v1/identity/aws-secrets", {"replace": True, "keep_old_seconds": 3600})


def directory(recording: Recording) -> None:
    client = recording.serve(DIRECTORY_KEYSTORE)
    all_apis(client)
    cases_commands.at_terminal(client)
    stop(client)
    (client.server.directory / "copy.yml").write_text(json.dumps(client.server.config | {"keystore": {"fs": {"path": "copy"}}}))
    for arguments in ("--dry-run", "imported-*", "--merge", "--force key*"):
        client.command(f"migrate --from config.yml --to copy.yml {arguments}")


def edge_server(recording: Recording, central: Client, caller: str, **settings: object) -> Client:
    keystore = {"endpoint": central.server.url, "credentials": {"key": central.api_keys[caller]}, "tls": {"ca": "server.crt"}}
    return recording.serve({"keystore": {"kes": keystore}, **settings})


def edge(recording: Recording) -> None:
    all_apis(edge_server(recording, recording.serve(cluster_node()), "admin"))


def edge_without_describe(recording: Recording) -> None:
    operations = ("create", "generate", "encrypt", "decrypt", "schedule", "delete", "list")
    allowed = ["/v1/status", "/v1/ready", *(f"/v1/key/{operation}/*" for operation in operations)]
    policy = {"allow": allowed, "identities": [recording.credentials.identities["user"]]}
    central = recording.serve(cluster_node() | {"policy": {"edge": policy}})
    client = edge_server(recording, central, "user", aws_kms={})
    cases_transit.keys(client)
    cases_transit.encryption(client)


def separate_ports(recording: Recording) -> None:
    ports = {"transit": next(PORTS), "aws_kms": next(PORTS)}
    sections = {section: {"enabled": True, "address": f"127.0.0.1:{port}"} for section, port in ports.items()}
    client = recording.serve({**DIRECTORY_KEYSTORE, **sections})
    for section, port in ports.items():
        client.port = port
        for path in ("/version", "/v1/live", "/v1/ready", "/v1/status", "/v1/metrics"):
            client.kes(f"GET {path}", note=f" on {section}.address")
        if section == "transit":
            client.vault("LIST /v1/transit/keys")
        else:
            client.aws("ListKeys", {})


def commands(recording: Recording) -> None:
    client = recording.serve(cluster_node() | {"audit": {"file": {"path": "audit.jsonl"}}})
    for cases in (cases_commands.keys, cases_commands.policies, cases_commands.operations, cases_commands.without_server):
        cases(client)


SCENARIOS = [
    Scenario(cluster),
    Scenario(directory),
    Scenario(edge),
    Scenario(edge_without_describe),
    Scenario(separate_ports),
    Scenario(commands),
    Scenario(cases_signing.signatures),
    Scenario(cases_kv.secrets),
    Scenario(cases_kv.unserved),
    Scenario(cases_cluster.members),
    Scenario(cases_cluster.roles_and_essential_keys),
    Scenario(cases_cluster.snapshots),
    Scenario(cases_cluster.backup),
    Scenario(cases_cluster.migration),
    Scenario(cases_cluster.key_shares),
    Scenario(cases_cluster.bootstrap),
    Scenario(cases_upgrade.upgraded_cluster, upgrades=True),
    Scenario(cases_upgrade.upgraded_directory, upgrades=True),
]
