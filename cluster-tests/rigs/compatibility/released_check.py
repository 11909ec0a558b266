"""Checks that a program serves everything that a release has stored, as expect.json describes it.

Functions that return a number return how many ciphertexts they have checked.
"""

import hashlib
import json
import re
import shutil
from contextlib import closing
from pathlib import Path

import released_make as stored
from deployment import JOINER, MEMBERS, Node, running
from outcome import Json
from processes import repeat, wait_for
from server import Program

# First release whose data directories have a second copy of the log.
MIRROR_RELEASE = (0, 4)


def check(program: Program, directory: Path) -> str:
    expected = json.loads((directory / "expect.json").read_bytes())
    stores, count = expected["stores"], 0
    cluster = stores["cluster"]
    has_mirror = tuple(map(int, expected["version"].split(".")[:2])) >= MIRROR_RELEASE
    for name in ("fs", "encryptedfs"):
        with running(program, directory, name) as (node,):
            count += verify_store(node, stores[name])

    for names, store in ((("lone",), stores["lone"]), (MEMBERS, cluster)):
        if has_mirror:
            count += verify_rebuild(program, directory, names, store)
        count += verify_join(program, directory, names, store)

    for name in MEMBERS:
        shutil.rmtree(directory / f"data-{name}")
    with running(program, directory, *MEMBERS) as (first, _, last):
        if "aws_kms" in (directory / f"{first.name}.yml").read_text():
            # A new cluster creates this key after it has become ready. The restore must not race with that change.
            wait_for("the key of AWS clients", lambda: first.send("GET /v1/key/describe/aws-kms-clients").ok)
        first.command("cluster snapshot restore backup.kes")
        last.wait_until_ready()
        count += verify_store(last, cluster)
        # A snapshot file omits the named admins.
        verify_named_admin(last, cluster, 403)
        undo_states([last], cluster)

    rotated = sorted(path.name for path in directory.glob("audit/audit.jsonl?*") if path.suffix not in (".key", ".head"))
    program.output(directory / "audit", f"audit verify {' '.join(rotated)} audit.jsonl")
    replays = "by a new node and in a rebuild" if has_mirror else "by a new node"
    return f"{expected['version']}: {count} ciphertexts checked, logs replayed {replays}, snapshot restored, audit log verified"


def verify_join(program: Program, directory: Path, names: tuple[str, ...], store: Json) -> int:
    """Checks the members with their stored state, and an empty node that gets their log."""
    config, sections = (directory / f"{names[0]}.yml").read_text(), stored.settings(JOINER)
    if "kv_mount" not in config:
        del sections["transit"]["kv_mount"]
    sections = {name: section for name, section in sections.items() if name in config}
    stored.write_config(directory, JOINER, re.findall(r"[0-9a-f]{64}", config)[0], sections)

    with running(program, directory, *names, JOINER) as nodes:
        count = verify_replay(nodes, store)
    shutil.rmtree(directory / f"data-{JOINER}")
    return count


def verify_rebuild(program: Program, directory: Path, names: tuple[str, ...], store: Json) -> int:
    """Destroys the databases of a majority in a copy of `directory`, and checks what the nodes rebuild from the second copy of the log."""
    copy, damaged = shutil.copytree(directory, directory.with_name(f"rebuilt-{names[0]}")), names[-2:]
    for name in damaged:
        database = copy / f"data-{name}/db/db"
        database.write_bytes(b"\xa5" * database.stat().st_size)

    with running(program, copy, *names) as nodes:
        for node in nodes:
            has_rebuilt = "has rebuilt the database" in node.log.read_text()
            node.require(has_rebuilt == (node.name in damaged), "exactly the damaged nodes must rebuild their databases")
        return verify_replay(nodes, store)


def verify_replay(nodes: list[Node], store: Json) -> int:
    """Checks all nodes of a cluster, of which the last one has applied the stored log again, and compares their states."""
    # The secrets in `kv` include purged ones, whose erasure has replaced the start of the log with a Raft snapshot.
    if "kv" not in store:
        for node in nodes:
            node.require(not raft_snapshot_index(node), "it has a Raft snapshot, so the log may not have been replayed from its start")
    for node in nodes[1:]:
        verify_same_state(nodes[0], node, store)

    count = 0
    for node in nodes:
        count += verify_store(node, store)
        if "imports" in store:
            node.require(node.send("DELETE /v1/key/delete/essential").status == 409, "the key is no longer essential")
        verify_named_admin(node, store, stored.SHARED_VALUES[-1])
    undo_states(nodes, store)
    return count


def raft_snapshot_index(node: Node) -> int:
    return max((int(file.name[:20]) for file in node.directory.glob(f"data-{node.name}/snapshots/*.snap")), default=0)


def shown_state(node: Node, store: Json) -> dict[str, Json]:
    """Returns the response to each request that describes stored data. No route shows a digest of the state."""
    routes = ["key/deleted/*", *(f"key/describe/{name}?versions" for name in listed(node, "key"))]
    routes += [f"policy/read/{name}" for name in listed(node, "policy")]
    # The admin is from the configuration file, and its creation time is that of the request.
    admin = node.call("GET /v1/identity/self/describe")["identity"]
    routes += [f"identity/describe/{name}" for name in listed(node, "identity") - {admin}]
    if "kv" in store or "secrets" in store:
        routes += [f"cluster/kv/list?kind={kind}" for kind in ("current", "removed", "destroyed")]
    return {route: node.call(f"GET /v1/{route}") for route in routes}


def verify_same_state(first: Node, second: Node, store: Json) -> None:
    def differences() -> list[Json]:
        one, other = shown_state(first, store), shown_state(second, store)
        return [(route, one.get(route), other.get(route)) for route in one | other if one.get(route) != other.get(route)]

    # A background task, such as a scheduled rotation, may change the state between the two readings.
    found = repeat(differences, lambda found: not found, 20)
    second.require(not found, f"its state differs from that of {first.name}: {found[:3]}")


def verify_store(node: Node, store: Json) -> int:
    """Checks all kinds of data that `store` has. Single servers and older releases have fewer kinds."""
    count = verify_keys(node, store)
    count += sum(verify_state(node, key, expected) for key, expected in store.get("states", {}).items())
    if "policy" in store:
        verify_policy(node, store["policy"], store["identity"])
    if "attributes" in store:
        count += verify_attributes(node, store["attributes"])
    if "imports" in store:
        count += verify_imports(node, store["imports"])
    for key, expected in store.get("signing", {}).items():
        verify_signing_key(node, key, expected)
    if "kv" in store:
        verify_kv_secrets(node, store["kv"])
    if "secrets" in store:
        verify_shared_secrets(node, store["secrets"]["reader"])
    return count


def verify_ciphertexts(node: Node, key: str, uses: list[list[str]]) -> int:
    for plaintext, context, ciphertext in uses:
        response = node.call(f"PUT /v1/key/decrypt/{key}", {"ciphertext": ciphertext, "context": context})
        node.require(response["plaintext"] == plaintext, f"{key} returns a wrong plaintext")
    return len(uses)


def verify_key(node: Node, key: str, expected: Json) -> int:
    response = node.call(f"PUT /v1/key/hmac/{key}", stored.HMAC_REQUEST)
    node.require(response["hmac"] == expected["hmac"], f"{key} returns a wrong HMAC")
    return verify_ciphertexts(node, key, expected["uses"])


def listed(node: Node, kind: str) -> set[str]:
    """Returns the names of all keys, policies or identities."""
    names: set[str] = set()
    pattern = "*"
    while pattern:
        page = node.call(f"GET /v1/{kind}/list/{pattern}")
        names.update(page["identities" if kind == "identity" else "names"] or [])
        pattern = page.get("continue_at")
    return names


def verify_listed(node: Node, keys: set[str]) -> None:
    missing = keys - listed(node, "key")
    node.require(not missing, f"keys are not listed: {sorted(missing)}")


def verify_keys(node: Node, store: Json) -> int:
    verify_listed(node, set(store["keys"]))
    for key in store["gone"]:
        node.require(node.send(f"GET /v1/key/describe/{key}").status == 404, f"{key} is no longer deleted")
    return sum(verify_key(node, key, expected) for key, expected in store["keys"].items())


def verify_state(node: Node, key: str, expected: Json) -> int:
    """Checks that a key named PREFIX-STATE is still in that state."""
    state = key.partition("-")[2]
    if state in ("versions", "added", "scheduled"):
        verify_key(node, key, expected)
    else:
        for _, context, ciphertext in expected["uses"]:
            status = node.send(f"PUT /v1/key/decrypt/{key}", {"ciphertext": ciphertext, "context": context}).status
            node.require(400 <= status < 500, f"{key} must reject its first ciphertexts, but returns {status}")
    if state == "scheduled":
        hours = node.call(f"GET /v1/key/describe/{key}?versions").get("rotate_every_hours")
        node.require(hours == stored.ROTATION_HOURS, f"{key} has a wrong schedule: {hours}")
    return len(expected["uses"]) + verify_ciphertexts(node, key, expected.get("later", []))


def undo_states(nodes: list[Node], store: Json) -> None:
    """Restores and enables the removed and disabled keys, KV secrets and versions, and checks that they work again at all nodes."""
    node = nodes[-1]
    # Start with the current secrets, because a restored secret may replace one.
    for secret in sorted(store.get("kv", []), key=lambda secret: bool(secret["removed_id"])):
        restore_kv_secret(nodes, secret)
    if "secrets" in store:
        restore_shared_secrets(node, store["secrets"]["reader"])
    for key, expected in store.get("states", {}).items():
        match key.partition("-")[2]:
            case "disabled":
                node.call(f"PUT /v1/key/enable/{key}")
            case "removed":
                node.call(f"PUT /v1/key/restore/{key}", {"id": node.call(f"GET /v1/key/deleted/{key}")["keys"][0]["id"]})
            case "disabled-version":
                node.call(f"PUT /v1/key/enable/{key}", {"version": 1})
            case "removed-version":
                node.call(f"PUT /v1/key/restore/{key}", {"version": 1})
                node.call(f"PUT /v1/key/enable/{key}", {"version": 1})
        for reader in nodes:
            verify_key(reader, key, expected)


def verify_policy(node: Node, name: str, identity: str) -> None:
    policy = node.call(f"GET /v1/policy/read/{name}")
    for kind, rules in stored.POLICY.items():
        node.require(list(policy.get(kind, [])) == rules, f"the {kind} rules of the policy have changed")
    node.require(node.call(f"GET /v1/identity/describe/{identity}").get("policy") == name, "the identity has lost its policy")


def verify_attributes(node: Node, expected: Json) -> int:
    current = expected["current"]
    request = {"KeyId": "alias/prod", "CiphertextBlob": expected["blob"], "EncryptionContext": stored.AWS_CONTEXT}
    plaintext = node.aws(current, "Decrypt", **request).get("Plaintext")
    node.require(plaintext == expected["plain"], "the alias or the current AWS secret is lost")
    node.require(node.aws(expected["revoked"], "Decrypt", **request).status in (400, 403), "the AWS secret is no longer revoked")
    description = node.aws(current, "DescribeKey", KeyId="alias/prod").get("KeyMetadata", "Description")
    node.require(description == stored.DESCRIPTION, "the description is lost")
    tag = node.aws(current, "ListResourceTags", KeyId="labelled").get("Tags", 0, "TagValue")
    node.require(tag == stored.TAG_VALUE, "the tag is lost")
    node.require(node.send("DELETE /v1/key/delete/labelled").status == 409, "the key is no longer protected")
    dotted = {"plaintext": stored.TRANSIT_PLAINTEXT, "context": stored.TRANSIT_CONTEXT, "ciphertext": expected["dotted"]}
    return 1 + verify_transit(node, "my.bucket", [dotted])


def verify_transit(node: Node, key: str, items: list[Json]) -> int:
    for item in items:
        request = {field: value for field, value in item.items() if value and field != "plaintext"}
        response = node.call(f"POST /v1/transit/decrypt/{key}", request)
        node.require(response["data"]["plaintext"] == item["plaintext"], f"{key} returns a wrong plaintext")
    return len(items)


def verify_imports(node: Node, expected: Json) -> int:
    digest = hashlib.sha256(node.command("file decrypt file.age").encode()).hexdigest()
    node.require(digest == expected["file"], "the encrypted file has a wrong plaintext")
    return sum(verify_transit(node, key, items) for key, items in expected["imported"].items())


def verify_signing_key(node: Node, key: str, expected: Json) -> None:
    node.require(stored.public_keys(node, key) == expected["public"], f"{key} has other public keys")

    new = node.call(f"PUT /v1/transit/sign/{key}", stored.SIGN_REQUEST)["data"]["signature"]
    for signature in [*expected["signatures"], new]:
        response = node.call(f"PUT /v1/transit/verify/{key}", {**stored.SIGN_REQUEST, "signature": signature})
        node.require(response["data"]["valid"], f"{key} rejects its own signature")


def verify_kv_secrets(node: Node, secrets: list[Json]) -> None:
    def unshared(by_path: dict[str, Json]) -> dict[str, Json]:
        return {path: value for path, value in by_path.items() if not path.startswith(f"{stored.KV_MOUNT}/app/")}

    removed = {f"{stored.KV_MOUNT}/{secret['path']}": secret["removed_id"] for secret in secrets if secret["removed_id"]}
    node.require(unshared(stored.removed_kv_ids(node)) == removed, "the removed KV secrets have changed")
    current = {f"{stored.KV_MOUNT}/{secret['path']}": secret for secret in secrets if not secret["removed_id"]}
    listed = unshared({secret["path"]: secret["version"] for secret in node.call("GET /v1/cluster/kv/list")["secrets"]})
    node.require(listed == {path: len(secret["versions"]) for path, secret in current.items()}, f"wrong KV secrets: {listed}")
    for secret in current.values():
        for number, version in enumerate(secret["versions"], 1):
            verify_kv_version(node, secret["path"], number, version)


def verify_kv_version(node: Node, path: str, number: int, expected: Json) -> None:
    outcome = node.send(f"GET /v1/{stored.KV_MOUNT}/data/{path}?version={number}")
    if expected["state"] == "readable":
        matches = outcome.ok and expected["json"].encode() in outcome.body
    else:
        found = (outcome.status, outcome.get("data", "data"), outcome.get("data", "metadata", "destroyed"))
        matches = found == (404, None, expected["state"] != "deleted")
    node.require(matches, f"the {expected['state']} version {number} of {path} gives {outcome.status} {outcome.body[:400]!r}")


def restore_kv_secret(nodes: list[Node], secret: Json) -> None:
    """Restores and undeletes a secret and its versions, and checks that only the purged versions stay unreadable."""
    node, path = nodes[-1], secret["path"]
    restore = f"POST /v1/cluster/kv/restore/{stored.KV_MOUNT}/{path}"
    if secret["removed_id"]:
        node.call(f"DELETE /v1/{stored.KV_MOUNT}/metadata/{path}")
        node.call(restore, {"id": secret["removed_id"]})
    for number, version in enumerate(secret["versions"], 1):
        verify_kv_version(node, path, number, version)
        if version["state"] in ("destroyed", "purged"):
            node.send(restore, {"version": number})
        node.call(f"PUT /v1/{stored.KV_MOUNT}/undelete/{path}", {"versions": [number]})
        for reader in nodes:
            verify_kv_version(reader, path, number, version if version["state"] == "purged" else version | {"state": "readable"})


def verify_reads(node: Node, token: str, expected: dict[str, str | int]) -> None:
    """Checks the value or the error status that the client with `token` gets for each path below `app`."""
    with closing(node.connect(None)) as connection:
        for path, result in expected.items():
            outcome = connection.send(f"GET /v1/{stored.KV_MOUNT}/data/app/{path}", None, {"X-Vault-Token": token})
            found = outcome.get("data", "data", "value") if outcome.ok else outcome.status
            node.require(found == result, f"app/{path} gives {found} instead of {result}")


def verify_named_admin(node: Node, store: Json, result: str | int) -> None:
    if "secrets" in store:
        verify_reads(node, store["secrets"]["admin"], {"key": result})


def verify_shared_secrets(node: Node, reader: str) -> None:
    first, _, _, last = stored.SHARED_VALUES
    verify_reads(node, reader, {"key?version=1": first, "key?version=2": 404, "key?version=3": 404, "key?version=4": last, "removed": 404})


def restore_shared_secrets(node: Node, reader: str) -> None:
    node.call(f"PUT /v1/{stored.KV_MOUNT}/undelete/app/key", {"versions": [2]})
    node.command(f"kv restore {stored.KV_MOUNT}/app/removed")
    verify_reads(node, reader, {"key?version=2": stored.SHARED_VALUES[1], "removed?version=1": stored.SHARED_VALUES[0]})
