"""Stores every kind of data with a program, and writes to expect.json what later programs must find.

The archives of releases never change, so the format of expect.json may only gain fields.
"""

import base64
import hashlib
import json
import os
import re
from pathlib import Path

from deployment import JOINER, MEMBERS, PORTS, SINGLE_SERVERS, Node, running
from outcome import Json
from processes import wait_for
from server import Program

# Number of ordinary keys of a single server. The cluster of three has twice as many.
KEYS = int(os.environ.get("RELEASED_KEYS", "20"))
TRANSIT_BACKUPS = Path(__file__).resolve().parents[3] / "cluster-tests/data/transit-backups.json"

# Values that the archives depend on, although expect.json doesn't record them. They can't change.
SIGNING_TYPES = ("ecdsa-p256", "ecdsa-p521", "ed25519", "rsa-2048", "mldsa-65")
SIGN_REQUEST = {"input": "YQ=="}
HMAC_REQUEST = {"message": base64.b64encode(b"root access key").decode()}
POLICY = {"allow": ["/v1/key/generate/app*"], "deny": ["/v1/key/generate/app-internal*"]}
ROTATION_HOURS = 2160
DESCRIPTION, TAG_VALUE = "Büro", "billing"
AWS_CONTEXT = {"a": "b"}
TRANSIT_PLAINTEXT, TRANSIT_CONTEXT = "ZG90cw==", "YQ=="
KV_MOUNT = "secret"
SHARED_VALUES = [f"Büro {version}" for version in (1, 2, 3, 4)]

# Limits of MOUNT/PATH and of a value.
KV_PATH_BYTES, KV_VALUE_BYTES = 200, 15360


def make(program: Program, directory: Path) -> str:
    configure(program, directory)
    stores = {}
    for name in SINGLE_SERVERS:
        with running(program, directory, name) as (node,):
            stores[name] = create_keys(node, name, KEYS)
            if name == "lone":
                stores[name]["states"] = create_states(node, name)
    with running(program, directory, *MEMBERS) as (first, second, _):
        stores["cluster"] = {
            **create_keys(second, "cluster", 2 * KEYS),
            **create_policy(second, "app", POLICY, "ab" * 32),
            "states": create_states(second, "cluster"),
            "attributes": create_attributes(second),
            "imports": {"imported": import_from_vault(second), "file": encrypt_file(second)},
            "signing": {f"signer-{kind}": create_signing_key(second, f"signer-{kind}", kind) for kind in SIGNING_TYPES},
            "kv": create_kv_secrets(second),
            "secrets": create_shared_secrets(second),
        }
        first.command("cluster snapshot save backup.kes")
    version = program.output(directory, "--version").split()[1]
    (directory / "expect.json").write_text(json.dumps({"version": version, "stores": stores}, indent=1))
    for log in [*directory.glob("*.log"), *directory.glob("*.out")]:
        log.unlink()
    return f"made by {version}: {sum(len(store['keys']) for store in stores.values())} keys"


def configure(program: Program, directory: Path) -> None:
    """Writes the credentials and the configuration files of all servers. The certificates are valid for 100 years."""
    for name in ("keys-fs", "keys-encryptedfs", "audit"):
        (directory / name).mkdir()
    for name, subject in (("admin", "admin"), ("server", "--ip 127.0.0.1 --dns localhost localhost")):
        program.output(directory, f"identity new --key {name}.key --cert {name}.crt --expiry 876000h {subject}")
    program.output(directory, "cluster root-key new --out root.key")
    (directory / "master.key").write_bytes(os.urandom(32))
    admin = re.findall(r"[0-9a-f]{64}", program.output(directory, "identity of admin.crt"))[0]
    for name in (*SINGLE_SERVERS, *MEMBERS):
        write_config(directory, name, admin, settings(name))


def write_config(directory: Path, name: str, admin: str, sections: dict[str, Json]) -> None:
    common = {"version": "v1", "admin": {"identity": admin}, "tls": {"key": "server.key", "cert": "server.crt"}}
    config = {**common, "address": f"127.0.0.1:{PORTS[name]}", **sections}
    (directory / f"{name}.yml").write_text(json.dumps(config, indent=2))


def settings(name: str) -> dict[str, Json]:
    if name == "fs":
        audit = {"mode": "required", "file": {"path": "audit/audit.jsonl", "rotate": {"size": "64KiB"}}}
        return {"keystore": {"fs": {"path": "keys-fs"}}, "audit": audit}
    if name == "encryptedfs":
        return {"keystore": {name: {"path": "keys-encryptedfs", "masterKeyPath": "master.key", "masterKeyCipher": "AES256"}}}
    members = {member: f"127.0.0.1:{PORTS[member] + 1}" for member in (MEMBERS if name in MEMBERS else [name])}
    cluster = {
        "name": name,
        "address": members[name],
        "api": f"https://127.0.0.1:{PORTS[name]}",
        "path": f"data-{name}",
        "root_key": {"file": "root.key"},
        **({"advertise": members[name]} if name == JOINER else {"members": members}),
    }
    return {"cluster": cluster, "transit": {"enabled": True, "kv_mount": KV_MOUNT}, "aws_kms": {"enabled": True}}


def use_key(node: Node, key: str) -> list[list[str]]:
    """Encrypts messages and generates data keys. Returns the plaintext, the context and the ciphertext of each."""
    uses = []
    for context in ("", base64.b64encode(b"bucket/object").decode()):
        plaintext = base64.b64encode(f"{key} {context}".encode()).decode()
        encrypted = node.call(f"PUT /v1/key/encrypt/{key}", {"plaintext": plaintext, "context": context})
        generated = node.call(f"PUT /v1/key/generate/{key}", {"context": context})
        uses += [[plaintext, context, encrypted["ciphertext"]], [generated["plaintext"], context, generated["ciphertext"]]]
    return uses


def create_key(node: Node, key: str) -> dict[str, Json]:
    node.call(f"PUT /v1/key/create/{key}")
    return {"uses": use_key(node, key), "hmac": node.call(f"PUT /v1/key/hmac/{key}", HMAC_REQUEST)["hmac"]}


def create_keys(node: Node, prefix: str, count: int) -> dict[str, Json]:
    """Creates ordinary keys, and one key that it deletes again."""
    keys = {f"{prefix}-{number}": create_key(node, f"{prefix}-{number}") for number in range(count)}
    create_key(node, f"{prefix}-gone")
    node.call(f"DELETE /v1/key/delete/{prefix}-gone")
    return {"keys": keys, "gone": [f"{prefix}-gone"]}


def create_policy(node: Node, name: str, rules: dict[str, list[str]], identity: str) -> dict[str, Json]:
    node.call(f"POST /v1/policy/write/{name}", rules)
    node.call(f"POST /v1/policy/assign/{name}", {"identity": identity})
    return {"policy": name, "identity": identity}


def create_states(node: Node, prefix: str) -> dict[str, Json]:
    """Creates a key named PREFIX-STATE for each state of feature level 2."""
    create_key(node, f"{prefix}-rotated")
    wait_for("the feature level", lambda: node.send(f"PUT /v1/key/rotate/{prefix}-rotated").ok)
    states = ("versions", "disabled-version", "removed-version", "disabled", "removed", "added", "scheduled")
    return {f"{prefix}-{state}": create_in_state(node, f"{prefix}-{state}", state) for state in states}


def create_in_state(node: Node, key: str, state: str) -> dict[str, Json]:
    """Returns the ciphertexts of the key's first version in `uses`, and those of a second version in `later`."""
    expected = create_key(node, key)
    match state:
        case "versions" | "disabled-version" | "removed-version":
            node.call(f"PUT /v1/key/rotate/{key}")
            expected["later"] = use_key(node, key)
            if state != "versions":
                node.call(f"PUT /v1/key/disable/{key}", {"version": 1})
            if state == "removed-version":
                node.call(f"PUT /v1/key/remove/{key}", {"version": 1})
        case "disabled":
            node.call(f"PUT /v1/key/disable/{key}")
        case "removed":
            node.call(f"DELETE /v1/key/delete/{key}")
        case "added":
            # Add the removed key to a new key of the same name.
            node.call(f"DELETE /v1/key/delete/{key}")
            removed = node.call(f"GET /v1/key/deleted/{key}")["keys"][0]["id"]
            expected["later"] = create_key(node, key)["uses"]
            node.call(f"PUT /v1/key/restore/{key}", {"id": removed, "add": True, "hmac": True})
        case "scheduled":
            node.call(f"PUT /v1/key/schedule/{key}", {"every_hours": ROTATION_HOURS})
    return expected


def replace_aws_secret(node: Node) -> tuple[list[str], list[str]]:
    """Returns the revoked and the current AWS credentials of a new identity."""
    identity = "cd" * 32
    allowed = [f"/v1/key/{operation}/*" for operation in ("generate", "decrypt", "describe", "edit")]
    create_policy(node, "aws", {"allow": allowed}, identity)

    def credentials() -> list[str]:
        return [identity, re.findall(r"AWS_SECRET_ACCESS_KEY=(\S+)", node.command(f"identity aws {identity}"))[0]]

    wait_for("the key of AWS clients", lambda: node.send("GET /v1/key/describe/aws-kms-clients").ok)
    revoked = credentials()
    node.command("identity aws --replace --keep-old 0s")
    wait_for("a new AWS secret", lambda: credentials() != revoked)
    return revoked, credentials()


def create_attributes(node: Node) -> dict[str, Json]:
    """Creates the data of feature level 3: a revoked AWS secret, an alias, a tag, a protected key and a name with dots."""
    revoked, current = replace_aws_secret(node)
    node.call("PUT /v1/key/create/labelled")
    node.call("PUT /v1/key/edit/labelled", {"deletion_allowed": False, "description": DESCRIPTION, "tags": {"team": TAG_VALUE}})
    wait_for("the new AWS secret to work", lambda: node.aws(current, "DescribeKey", KeyId="labelled").ok)
    wait_for("the old AWS secret to expire", lambda: node.aws(revoked, "DescribeKey", KeyId="labelled").status in (400, 403))
    node.require(node.aws(current, "CreateAlias", AliasName="alias/prod", TargetKeyId="labelled").ok, "CreateAlias has failed")
    data_key = node.aws(current, "GenerateDataKey", KeyId="alias/prod", KeySpec="AES_256", EncryptionContext=AWS_CONTEXT).json()
    node.call("POST /v1/transit/keys/my.bucket", {})
    dotted = node.call("POST /v1/transit/encrypt/my.bucket", {"plaintext": TRANSIT_PLAINTEXT, "context": TRANSIT_CONTEXT})
    return {
        "revoked": revoked,
        "current": current,
        "blob": data_key["CiphertextBlob"],
        "plain": data_key["Plaintext"],
        "dotted": dotted["data"]["ciphertext"],
    }


def import_from_vault(node: Node) -> dict[str, Json]:
    """Restores backups of OpenBao keys, and returns the ciphertexts that each key may still decrypt."""
    imported = {}
    for key in json.loads(TRANSIT_BACKUPS.read_bytes()):
        if "convergent" not in key["name"]:
            node.call(f"POST /v1/transit/restore/{key['name']}", {"backup": key["backup"]})
            oldest = json.loads(base64.b64decode(key["backup"]))["policy"]["min_decryption_version"]
            # A ciphertext starts with `vault:vVERSION:`.
            imported[key["name"]] = [item for item in key["items"] if int(item["ciphertext"].split(":")[1][1:]) >= oldest]
    return imported


def encrypt_file(node: Node) -> str:
    """Writes file.age with a new key that is marked as essential, and returns the SHA-256 of the plaintext."""
    node.command("key create essential")
    node.command("cluster essential-key add essential")
    path, content = node.directory / "file.txt", "Büro\n".encode() * 30000
    path.write_bytes(content)
    node.command("file encrypt -o file.age essential file.txt")
    path.unlink()
    return hashlib.sha256(content).hexdigest()


def create_signing_key(node: Node, key: str, kind: str) -> dict[str, Json]:
    """Creates a signing key with two versions, and returns a signature and the public key of each."""
    node.call(f"PUT /v1/key/create-signing/{key}", {"type": kind})
    node.call(f"PUT /v1/key/rotate/{key}")

    signed = [node.call(f"PUT /v1/transit/sign/{key}", {**SIGN_REQUEST, "key_version": version}) for version in (1, 2)]
    return {"signatures": [response["data"]["signature"] for response in signed], "public": public_keys(node, key)}


def public_keys(node: Node, key: str) -> Json:
    return node.call(f"GET /v1/transit/export/public-key/{key}")["data"]["keys"]


def create_kv_secrets(node: Node) -> list[Json]:
    """Creates KV secrets in every state and at the limits. The longest path has both a removed and a current secret."""
    states = ["purged", "readable", "deleted", "destroyed", "purged", "readable"]
    longest = "-_.@:=+/".ljust(KV_PATH_BYTES - len(f"{KV_MOUNT}/"), "x")
    return [
        create_kv_secret(node, "versions", ["readable"] * 12),
        create_kv_secret(node, "versions/states", states),
        *(create_kv_secret(node, state, [state]) for state in ("deleted", "destroyed", "purged")),
        create_kv_secret(node, "removed", states, removed=True),
        *(create_kv_secret(node, longest, ["readable"] * 2, KV_VALUE_BYTES, removed=removed) for removed in (True, False)),
    ]


def create_kv_secret(node: Node, path: str, states: list[str], size: int = 100, *, removed: bool = False) -> dict[str, Json]:
    """Writes a version of `size` bytes for each state. Returns their JSON as sent, and the ID of a removed secret."""
    versions = []
    for number, state in enumerate(states, 1):
        # A server that parses and encodes the value would change the order, the escape or the number.
        data = {"text": "Büro", "number": 2**70 + 1, "key": os.urandom(8).hex(), "padding": ""}
        data["padding"] = "x" * (size - len(json.dumps(data)))
        node.call(f"PUT /v1/{KV_MOUNT}/data/{path}", {"data": data})
        if state != "readable":
            node.call(f"PUT /v1/{KV_MOUNT}/{'delete' if state == 'deleted' else 'destroy'}/{path}", {"versions": [number]})
        if state == "purged":
            node.call(f"POST /v1/cluster/kv/purge/{KV_MOUNT}/{path}", {"version": number})
        versions.append({"state": state, "json": json.dumps(data)})
    if removed:
        node.call(f"DELETE /v1/{KV_MOUNT}/metadata/{path}")
    return {"path": path, "versions": versions, "removed_id": removed_kv_ids(node)[f"{KV_MOUNT}/{path}"] if removed else None}


def removed_kv_ids(node: Node) -> dict[str, str]:
    return {secret["path"]: secret["id"] for secret in node.call("GET /v1/cluster/kv/list?kind=removed")["secrets"]}


def create_shared_secrets(node: Node) -> dict[str, str]:
    """Creates KV secrets below `app`, a client that may read them, and a named admin. Returns the two API keys."""
    for path in ("key", "removed"):
        for value in SHARED_VALUES:
            node.call(f"PUT /v1/{KV_MOUNT}/data/app/{path}", {"data": {"value": value}})
    node.call(f"PUT /v1/{KV_MOUNT}/delete/app/key", {"versions": [2]})
    node.call(f"PUT /v1/{KV_MOUNT}/destroy/app/key", {"versions": [3]})
    node.call(f"DELETE /v1/{KV_MOUNT}/metadata/app/removed")

    keys = {client: node.command("identity").strip() for client in ("reader", "admin")}
    reader, admin = (re.findall(r"[0-9a-f]{64}", node.command(f"identity of {key}"))[0] for key in keys.values())
    create_policy(node, "reader", {"allow": [f"/v1/kv/read/{KV_MOUNT}/app/*"]}, reader)
    node.call("POST /v1/cluster/admin/add/named", {"identity": admin})
    return keys
