"""Cases for the command line, as a script uses it."""

import json
import os

from bodies import CONTEXT, KEY
from client import Client
from recording import stop


def keys(client: Client) -> None:
    for line in ("create one two", "create --json three", f"import four {KEY}"):
        client.command(f"key {line}")
    for option in ("", " --json"):
        ciphertext = client.command(f"key encrypt{option} one message").get("ciphertext")
        client.command(f"key decrypt{option} one {ciphertext}")
        ciphertext = client.command(f"key dek{option} one {CONTEXT}").get("ciphertext")
        client.command(f"key decrypt{option} one {ciphertext} {CONTEXT}")
    for line in (
        "rotate one", "rotate --every 90m one", "rotate --every 48h one", "disable one", "enable one",
        "version disable one 1", "version rm one 1", "info --json one", "ls --long --json o*", "version restore one 1", "version enable one 1",
        "edit --description text --tag a=b --deletion-allowed false one", "info one", "info --json one",
        "rm two", "ls --deleted --json", "restore two", "rm two", "restore --as five two", "rm five", "purge five",
        "rm --force four", "purge --force four",
        "ls", "ls --json", "edit --deletion-allowed true one", "version disable one 1", "version rm one 1", "version purge one 1",
    ):
        client.command(f"key {line}")


def at_terminal(client: Client) -> None:
    """Runs a command as a script that was started at a terminal. A question gets an empty line."""
    client.command("key create unused")
    keyboard, terminal = os.openpty()
    os.write(keyboard, b"\n")
    client.command("key rm unused", " at a terminal", terminal)
    os.close(keyboard)
    os.close(terminal)
    client.command("key create unused", " after its removal at a terminal")


def policies(client: Client) -> None:
    other = client.identities["other"]
    (client.server.directory / "policy.json").write_text(json.dumps({"allow": ["/v1/key/describe/*"], "deny": ["/v1/key/delete/*"]}))
    client.command("policy create app policy.json")
    client.command(f"policy assign app {other}")
    for line in ("policy info app", "policy show app", "policy ls", "identity info", f"identity info {other}", "identity ls"):
        client.command(f"{line} --json")
    for line in ("ls", "ls --json", "ls --policy --json", "ls --identity --json", f"identity rm {other}", "policy rm app"):
        client.command(line)


def operations(client: Client) -> None:
    (client.server.directory / "empty.snapshot").touch()
    for line in (
        "status", "status --json", "status --api --json", "status --short", "status --check ready",
        "cluster status", "cluster status --json", "cluster upgrade", "log level --json --for 1h raft=warn",
        "cluster snapshot save first.snapshot", "cluster snapshot save first.snapshot", "cluster snapshot save empty.snapshot",
        "cluster snapshot save -", "cluster snapshot show --json --key root.key first.snapshot",
        "cluster snapshot merge --dry-run first.snapshot", "cluster snapshot merge first.snapshot",
    ):
        client.command(line)
    client.endless_command("metric")
    # The exit code reports findings, such as a slow disk, which depend on the machine.
    diagnosis = client.run("diagnose --json")
    diagnosis.ok, diagnosis.status = diagnosis.json() is not None, 0
    client.record("kes diagnose --json", diagnosis)


def without_server(client: Client) -> None:
    stop(client)
    for line in (
        "version", "completion bash", "man .", "init --nodes 3 new-cluster", "server --config config.yml --check",
        "identity", "identity of user.crt", "identity new --key new.key --cert new.crt --dns localhost --expiry 24h new",
        "identity new --force --key new.key --cert new.crt", "cluster root-key new --out new-root.key",
        "cluster join-secret new --out join.secret", "audit key audit.jsonl.key", "audit verify --json audit.jsonl",
        "cluster recover --config config.yml --save recovered.snapshot",
    ):
        client.command(line)
