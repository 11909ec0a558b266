#!/usr/bin/env python3
"""Follows "From KES and Vault to three nodes" under load: to the cut-over, all the way back, and then to the end.

A single Keswick server stands in for MinIO KES. This script starts and reloads the programs instead of Ansible and systemd.
Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from machines import OWN_ADDRESS, Cluster, Service, attempt, shell, succeeds, workspace
from processes import wait_for
from store import AT_SIDECAR, Load, Store, assert_readable, request

PAGES = Path(__file__).resolve().parents[3] / "src/docs"
VAULT_URL = f"http://{OWN_ADDRESS}:8200"
KES_URL = f"https://{OWN_ADDRESS}:7373"
AT_KES = f"export KES_SERVER={KES_URL} KES_CA_FILE=old.crt KES_API_KEY=$(cat old-admin.apikey)\n"


def block(start: str, page: str = "deploy/from-kes-and-vault.md") -> str:
    """Returns the first code block of a page that begins with `start`, with the names of this test."""
    blocks: list[str] = re.findall(r"^```\w+\n(.*?)^```", (PAGES / page).read_text(), re.DOTALL | re.MULTILINE)
    text = next(text for text in blocks if text.startswith(start))
    text = re.sub(r"node(\d)\.example\.org", r"10.77.0.\1", text)
    text = re.sub(r"ansible-playbook .*", "kes reload", text)
    return text.replace("https://vault.example.org:8200", VAULT_URL).replace("/etc/kes-access/minio", "$PWD/minio-access")


def linked_commands(title: str) -> str:
    """Returns the commands of the steps of deploy/minio.md to which a section of the page links."""
    section = (PAGES / "deploy/from-kes-and-vault.md").read_text().split(f"\n## {title}\n")[1].split("\n## ")[0]
    steps = dict(re.findall(r"^## (\d)\. .*?^```\w+\n(.*?)^```", (PAGES / "deploy/minio.md").read_text(), re.DOTALL | re.MULTILINE))
    return "".join(steps[number] for number in re.findall(r"\(minio\.md#(\d)-", section))


def start_vault() -> Service:
    """Starts OpenBao with the permissions that the manual recommends, and writes `keystore.yml`."""
    os.environ.update(BAO_ADDR=VAULT_URL, BAO_TOKEN="root")
    vault = Service("vault")
    vault.run(f"exec vault server -dev -dev-root-token-id=root -dev-listen-address={OWN_ADDRESS}:8200")
    wait_for("OpenBao", lambda: succeeds("vault secrets list | grep secret/"))

    Path("kes.hcl").write_text(block('path "kv/data', "deploy/keystores.md"))
    keystore = block("keystore:\n  vault:", "deploy/keystores.md")
    shell(block("vault secrets", "deploy/keystores.md") + f"cat >keystore.yml <<EOF\n{keystore}EOF")
    return vault


def until_complete() -> None:
    script = "for url in ${KES_SERVER//,/ }; do kes cluster status --server $url; done"
    wait_for("the migration", lambda: re.search(r"\bcomplete\b", attempt(script).stdout))


class OldKes(Service):
    """The server that the cluster replaces. MinIO's settings for it are in `old.env`."""

    def __init__(self) -> None:
        super().__init__("old-kes")
        shell(f"""kes identity new --key old.key --cert old.crt --ip {OWN_ADDRESS}
            kes identity new --out old-admin.apikey
            kes identity new --out old-minio.apikey
            {{ echo "address: {OWN_ADDRESS}:7373"
              echo "admin: {{ identity: $(kes identity of old-admin.apikey) }}"
              echo "tls: {{ key: old.key, cert: old.crt }}"
              echo "policy: {{ minio: {{ allow: [/v1/key/*, /v1/status], identities: [$(kes identity of old-minio.apikey)] }} }}"
              cat keystore.yml; }} >old.yml
            printf 'export MINIO_KMS_KES_%s\\n' ENDPOINT={KES_URL} CAPATH=old.crt KEY_NAME=minio-key \\
                "API_KEY=$(cat old-minio.apikey)" >old.env""")
        self.start()
        shell(AT_KES + "kes key create minio-key minio-default")

    def start(self) -> None:
        self.run("exec kes server --config old.yml")
        wait_for("the old server", lambda: succeeds(AT_KES + "kes status --check ready"))


class Move:
    def __init__(self) -> None:
        self.vault = start_vault()
        self.old_kes = OldKes()
        self.sidecar = Service("sidecar")
        self.store = Store(settings="old.env")
        self.requests = 0

        os.environ["MC_HOST_store"] = os.environ["MC_HOST_admin9001"]
        self.store.check()

    @contextmanager
    def step(self, title: str) -> Iterator[None]:
        """Runs a step under load, and checks the objects afterwards."""
        print("--", title, flush=True)
        load = Load()
        yield
        load.until_more_requests(4)
        print("  ", load.finish(), flush=True)
        assert not load.errors, "S3 requests have failed"
        self.requests += len(load.durations)

        # Check the objects of the load now, because the next load overwrites them.
        for file in Path().glob("disk*/auto/load-*/xl.meta"):
            assert b"hello" not in file.read_bytes(), f"{file} is stored in plain text"
            assert request("GET", f"/auto/{file.parent.name}") == b"hello", f"{file} has changed"
        self.store.check()

    def use_new_key(self, name: str) -> None:
        """Encrypts the next objects of the bucket `rule` with a new key, which all later steps must preserve."""
        shell(f"kes key create {name}; mc encrypt set sse-kms {name} store/rule")

    def restart_minio(self, settings: str) -> None:
        self.store.settings = settings
        assert self.store.restart(), "MinIO has exited"
        status = attempt(("" if Path("kes-cluster").exists() else AT_KES) + block("mc ready store", "deploy/minio.md")).stdout
        assert "minio-key" in status, status
        assert_readable(status)
        self.store.check()

    def set_rules(self) -> None:
        """Follows the step that gives each bucket a rule. Then removes that of `auto`, which must show a start without encryption."""
        assert_readable(attempt(AT_KES + linked_commands("1. Prepare")).stdout)
        assert "minio-key" in shell("mc encrypt info store/auto"), "a bucket has no rule"
        assert "minio-default" in shell("mc encrypt info store/rule"), "a bucket's own rule was replaced"
        shell("mc encrypt clear store/auto")

    def start_cluster(self) -> Cluster:
        with self.step("1 and 2: start the cluster"):
            self.set_rules()
            shell(AT_KES + block("kes key ls"))
            cluster = Cluster(init=block("kes init"))
            *_, decrypted, saved = shell(block(". kes-cluster/admin.env")).splitlines()
            assert decrypted == saved, "the cluster has another key"

        with self.step("3: grant access"):
            shell(block("kes access grant"))
            Path("new.env").write_text("set -a; . minio-access/service.env\n")
            self.sidecar.run("exec kes sidecar minio-access")
            wait_for("the sidecar", lambda: succeeds(f"{AT_SIDECAR}/v1/ready"))
        return cluster

    def switch_minio(self) -> None:
        self.restart_minio("new.env")
        self.old_kes.stop()

    def migrate(self, cancel_first: bool) -> None:
        with self.step("4 and 5: copy the keys, and cut over"):
            start = block("sed -i '/^cluster:")
            shell(start)
            if cancel_first:
                self.use_new_key("minio-during-migration")
                # Keep `cluster.migrate` set, because each reload takes seconds. `return_to_kes` runs the rest of this block.
                shell(block("kes cluster migrate roll-back").partition("&&")[0])
                self.store.check()
                shell(start.splitlines()[-1])

            until_complete()
            shell(block("kes cluster migrate cut-over") + block("kes cluster snapshot save"))

    def return_to_kes(self) -> None:
        with self.step("the way back from 5"):
            self.use_new_key("minio-after-cut-over")
            shell(block("kes cluster migrate to-keystore"))
            until_complete()
            shell(block("kes cluster migrate cut-over"))
            shell(block("kes cluster migrate roll-back").partition("\n")[2])
            Path("moved-keys.txt").rename("first-moved-keys.txt")

        self.old_kes.start()
        self.restart_minio("old.env")

    def retire_vault(self, cluster: Cluster) -> None:
        with self.step("6: retire Vault"):
            shell("kes cluster status --wait; sed -i '/^  migrate: true/d; /^keystore:/,$d' kes-cluster/node*/config.yml")
            shell(block("ansible-playbook"))
            self.vault.kill()
            assert_readable(attempt(linked_commands("6. Retire Vault")).stdout)
            assert not succeeds("kes key rm minio-key"), "the default key is not protected"

        # Restart all programs, so that no key comes from a cache.
        for machine in cluster.machines:
            machine.restart()
            machine.until_ready()
        self.restart_minio("new.env")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc", "bao"):
        parser.add_argument(program)
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc, vault=options.bao):
        move = Move()
        cluster = move.start_cluster()
        move.switch_minio()
        move.migrate(cancel_first=True)
        move.return_to_kes()

        move.switch_minio()
        move.migrate(cancel_first=False)
        move.retire_vault(cluster)
    print(f"{move.requests} requests succeeded, and {len(move.store.objects)} objects from all steps are readable and encrypted")


if __name__ == "__main__":
    main()
