"""Cases for the KES API, apart from the routes that manage a cluster."""

from bodies import CONTEXT, KEY, PLAINTEXT, Body, variants
from client import Client


def keys(client: Client) -> None:
    client.kes("PUT /v1/key/create/key")
    client.kes("POST /v1/key/create/key-2?superfluous=1")
    imports = variants({"key": KEY, "cipher": "AES256"}, cipher=("ChaCha20", "AES256-GCM_SHA256"))
    for number, body in enumerate([*imports, {"bytes": KEY, "algorithm": "AES256"}]):
        client.kes(f"PUT /v1/key/import/imported-{number}", body)
    for path in ("describe/key", "describe/key?versions", "describe/imported-0", "list/", "list/*", "list/key*", "list/none*"):
        client.kes(f"GET /v1/key/{path}")
    for body in variants({"plaintext": PLAINTEXT}, plaintext="", context=(CONTEXT, ""), version=("", 1)):
        client.kes("PUT /v1/key/encrypt/key", body)
    client.kes("POST /v1/key/generate/key")
    for body in variants({}, context=CONTEXT, version=("", 1), length=32):
        client.kes("PUT /v1/key/generate/key", body)
    ciphertext = client.kes("POST /v1/key/encrypt/key", {"Plaintext": PLAINTEXT}).get("ciphertext")
    for body in variants({"ciphertext": ciphertext}, context="", version=("", 1), plaintext=PLAINTEXT):
        client.kes("PUT /v1/key/decrypt/key", body)
        client.kes("POST /v1/key/rewrap/key", body)
    for body in variants({"message": PLAINTEXT}, version=("", 1)):
        client.kes("PUT /v1/key/hmac/key", body)
    client.kes("DELETE /v1/key/delete/key-2")


def lifecycle(client: Client) -> None:
    client.kes("PUT /v1/key/create/life")
    client.kes("PUT /v1/key/rotate/life")
    for body in variants({"every_hours": 48}, every_hours=(0, 1)):
        client.kes("PUT /v1/key/schedule/life", body)
    for change in [None, *variants({}, version=1)]:
        client.kes("PUT /v1/key/disable/life", change)
        client.kes("GET /v1/key/describe/life?versions")
        client.kes("PUT /v1/key/enable/life", change)
    for body in variants({"description": "text"}, tags={"a": "b", "c": "d"}, remove_tags=["a"], deletion_allowed=False):
        client.kes("PUT /v1/key/edit/life", body)
    client.kes("GET /v1/key/describe/life?versions")

    client.kes("PUT /v1/key/create/versions")
    client.kes("PUT /v1/key/rotate/versions")
    for body in variants({"version": 1}):
        for operation in ("disable", "remove", "restore"):
            client.kes(f"PUT /v1/key/{operation}/versions", body)
    restores = [("restore", body) for body in variants({}, add=False, hmac=False, **{"as": "renamed"})]
    purges: list[tuple[str, Body]] = [("purge", {}), ("purge", {"skip_member_check": True, "superfluous": 1})]
    for number, (operation, body) in enumerate(restores + purges):
        client.kes(f"PUT /v1/key/create/removed-{number}")
        client.kes(f"DELETE /v1/key/delete/removed-{number}")
        removal = client.kes(f"GET /v1/key/deleted/removed-{number}*").get("keys", 0, "id")
        client.kes(f"PUT /v1/key/{operation}/removed-{number}", {"id": removal} | body)


def policies(client: Client) -> None:
    rule, other = "/v1/key/delete/*", client.identities["other"]
    for body in variants({"allow": {"/v1/key/*": {}}}, allow=([rule], {rule: True}, {rule: None}), deny=([rule], {rule: {}})):
        client.kes("POST /v1/policy/write/written", body)
        client.kes("GET /v1/policy/read/written")
    for body in variants({"identity": other}):
        client.kes("POST /v1/policy/assign/written", body)
    for path in ("describe/user", "describe/written", "read/user", "list/", "list/u*"):
        client.kes(f"GET /v1/policy/{path}")
    client.kes("GET /v1/identity/list/*")
    for name in ("admin", "user", "other"):
        client.kes(f"GET /v1/identity/describe/{client.identities[name]}", note=f" of {name}")
        client.caller = name
        client.kes("GET /v1/identity/self/describe", note=f" as {name}")
        client.kes("GET /v1/key/list/*", note=f" as {name}")
        client.caller = "admin"
    client.kes(f"DELETE /v1/identity/delete/{other}")
    client.kes("DELETE /v1/policy/delete/written")


def monitoring(client: Client) -> None:
    for path in ("/version", "/v1/live", "/v1/ready", "/v1/status"):
        client.kes(f"GET {path}")
        client.kes(f"GET {path}?superfluous=1")
        client.kes(f"HEAD {path}")
    for path in ("api", "metrics", "diagnose", "diagnose/bundle", "log/audit", "log/error"):
        client.kes(f"GET /v1/{path}")
    for kind in ("text/plain;version=0.0.4", "application/openmetrics-text;version=1.0.0"):
        client.record(f"GET /v1/metrics as {kind}", client.send("GET /v1/metrics", headers={"Accept": kind}))
    for body in [{}, *variants({"module": "raft", "level": "warn"}, seconds=3600)]:
        client.kes("PUT /v1/log/level", body)
    client.kes("POST /v1/log/search", {})
    client.kes("POST /v1/reload")
