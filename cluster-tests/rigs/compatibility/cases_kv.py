"""Scenarios for the KV API, and for its requests at a server without KV."""

from bodies import variants
from client import Client
from outcome import Outcome
from recording import Recording
from server import DIRECTORY_KEYSTORE, cluster_node

VALUE = {"key": "value"}


def expect_absence(outcome: Outcome) -> None:
    """Makes the check compare a 404 like a success, because KV clients act on it. The case covers no route."""
    outcome.ok, outcome.route = outcome.ok or outcome.status == 404, ""


def secrets(recording: Recording) -> None:
    client = recording.serve(cluster_node() | {"transit": {"enabled": True, "kv_mount": "secret"}})
    for cases in (requests, administration, commands):
        cases(client)


def requests(client: Client) -> None:
    for path in ("mounts", "mounts/secret", "mounts/secret/tune", "internal/ui/mounts/secret", "internal/ui/mounts/secret/app/0"):
        client.vault(f"GET /v1/sys/{path}")
    client.vault("GET /v1/secret/config")
    for number, body in enumerate(variants({"data": VALUE}, options=({}, {"cas": 0}, {"cas": "0"}, {"cas": None}))):
        client.vault(f"PUT /v1/secret/data/app/{number}", body)
    client.vault("POST /v1/secret/data/app/0", {"data": VALUE, "options": {"cas": 1}})
    for path in ("data/app/0", "data/app/0?version=0", "data/app/0?version=1", "metadata/app/0", "metadata/?list=true"):
        client.vault(f"GET /v1/secret/{path}")
    for path in ("metadata", "metadata/app", "metadata/app/"):
        client.vault(f"LIST /v1/secret/{path}")
    for action in ("delete", "undelete", "destroy"):
        for body in variants({"versions": [1, "1"]}):
            client.vault(f"PUT /v1/secret/{action}/app/0", body)
    for path in ("data/app/0", "metadata/app/1", "data/absent", "metadata/absent"):
        client.vault(f"DELETE /v1/secret/{path}")
    for path in ("data/app/0", "data/app/0?version=1", "data/app/0?version=3", "data/app/1", "metadata/app/1", "metadata/absent?list=true"):
        expect_absence(client.vault(f"GET /v1/secret/{path}", note=" after the deletions"))


def administration(client: Client) -> None:
    versions = [{"created_at": f"2026-01-0{day}T00:00:00Z", "data": data} for day, data in enumerate((None, VALUE), 1)]
    for query in ("?dry_run", "", ""):
        client.kes(f"POST /v1/cluster/kv/import/secret/imported{query}", {"versions": versions})
    for query in ("", "?kind=destroyed"):
        client.kes(f"GET /v1/cluster/kv/list{query}")
    for action in ("restore", "purge"):
        client.vault("PUT /v1/secret/destroy/imported", {"versions": [2]})
        client.kes(f"POST /v1/cluster/kv/{action}/secret/imported", {"version": 2})
        client.vault("DELETE /v1/secret/metadata/imported")
        removed = client.kes("GET /v1/cluster/kv/list?kind=removed&prefix=secret/imported").get("secrets", 0, "id")
        client.kes(f"POST /v1/cluster/kv/{action}/secret/imported", {"id": removed})


def commands(client: Client) -> None:
    for line in ("ls", "ls --json secret/app/", "ls --deleted --json", "restore secret/app/1", "purge --force --version 1 secret/app/0"):
        client.command(f"kv {line}")
    client.command("access grant app --kv secret/app/*")


def unserved(recording: Recording) -> None:
    routes = [
        *(f"GET /v1/{path}" for path in ("secret/data/app", "team/secret/metadata/app", "secret/other/app")),
        *(f"PUT /v1/secret/{action}/app" for action in ("delete", "undelete", "destroy")),
        *(f"GET /v1/sys/mounts{path}" for path in ("", "/secret", "/secret/tune", "/transit", "/transit/tune")),
        *(f"GET /v1/sys/internal/ui/mounts/{path}" for path in ("secret/app", "transit")),
    ]
    token = recording.credentials.api_keys["admin"]
    logins = {"a certificate": {}, "a token": {"X-Vault-Token": token}, "a bearer token": {"Authorization": f"Bearer {token}"}}
    servers: dict[str, dict[str, object]] = {"on": {}, "off": {"transit": {}}}
    for transit, settings in servers.items():
        client = recording.serve({**DIRECTORY_KEYSTORE, **settings})
        for route in routes:
            for login, headers in logins.items():
                expect_absence(client.vault(route, note=f" with {login}, transit {transit}", headers=headers))
