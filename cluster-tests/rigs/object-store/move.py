#!/usr/bin/env python3
"""Follows "Move in from MinIO KES" under load: to the cut-over, all the way back, and then to the end.

A single Keswick server stands in for MinIO KES. This script starts and reloads the programs instead of Ansible and systemd.
Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import manual_pages
from machines import OWN_ADDRESS, Cluster, Service, attempt, shell, succeeds, workspace
from processes import wait_for
from store import AT_SIDECAR, Load, Store, assert_readable, request

PAGES = Path(__file__).resolve().parents[3] / "src/docs"
GUIDE = "guide/from-minio-kes.md"
VAULT_URL = f"http://{OWN_ADDRESS}:8200"
KES_URL = f"https://{OWN_ADDRESS}:7373"
SIDECAR_URL = "https://127.0.0.1:7370"
AT_KES = f"export KES_SERVER={KES_URL} KES_CA_FILE=old.crt KES_API_KEY=$(cat old-admin.apikey)\n"


def with_test_names(text: str) -> str:
    """Returns commands of the manual with the addresses and paths of this test, and with a reload instead of the playbook."""
    text = re.sub(r"node(\d)\.example\.org", r"10.77.0.\1", text)
    text = re.sub(r" --backup .*\n.*--store .*", "", text)
    text = re.sub(r"ansible-playbook .*", "kes reload", text)
    return text.replace("https://vault.example.org:8200", VAULT_URL).replace("/etc/kes-access/minio", "$PWD/minio-access")


def block(start: str, page: str = GUIDE) -> str:
    """Returns the first code block of a page that begins with `start`, with the names of this test."""
    blocks: list[str] = re.findall(r"^ *```\w+\n *(.*?)^ *```", (PAGES / page).read_text(), re.DOTALL | re.MULTILINE)
    return with_test_names(next(text for text in blocks if text.startswith(start)))


def inline_command(start: str) -> str:
    """Returns the command in the guide's prose that begins with `start`."""
    [command] = re.findall(f"`({start}.*?)`", (PAGES / GUIDE).read_text())
    return str(command)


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


def compare_with_kes() -> None:
    """Runs the comparison at the end of step 2."""
    decrypted, saved = re.findall(r'"plaintext": ?"(.*?)"', shell(block(". kes-cluster/admin.env")))
    assert decrypted == saved, "the cluster has another key"


def assert_uses(endpoint: str) -> str:
    """Runs the check after MinIO's restart, which must name this key server. Returns its output."""
    diagnosis = attempt("mc ready store\n" + block("kes diagnose --store store\n")).stdout
    assert_readable(diagnosis)
    assert re.findall("MinIO uses the key server at (.*)", diagnosis) == [endpoint], diagnosis
    return diagnosis


def cut_over() -> None:
    until_complete()
    shell(block("kes cluster migrate cut-over"))
    assert "minio-key" in Path("moved-keys.txt").read_text().split()
    shell("kes cluster snapshot save moved-$(date +%s).snapshot")


def reconnect_vault() -> None:
    """Undoes step 5."""
    shell("""for file in kes-cluster/node*/config.yml; do sed -i '/^cluster:/a\\  migrate: true' $file; cat keystore.yml >>$file; done
        kes reload""")
    # The migration is refused at first. Run the command that the refusal names.
    shell(attempt("kes cluster migrate to-keystore").stderr.partition("with: ")[2])


def migrate_back() -> None:
    """Undoes step 4 after its cut-over."""
    Path("moved-keys.txt").rename("first-moved-keys.txt")
    shell("kes cluster migrate to-keystore")
    until_complete()
    shell(block("kes cluster migrate cut-over", "operate/migration.md"))
    shell("sed -i '/^  migrate: true/d' kes-cluster/*/config.yml; kes reload")


def disconnect(vault: Service | None) -> None:
    """Follows step 5. With `vault`, that service is gone before the checks."""
    shell("kes cluster status --wait; sed -i '/^  migrate: true/d; /^keystore:/,$d' kes-cluster/node*/config.yml")
    deploy, check = manual_pages.commands(GUIDE, "5. Disconnect Vault", 1).splitlines()
    shell(with_test_names(deploy))
    if vault:
        vault.kill()

    # The playbook repeats the grant.
    shell("kes access grant minio")
    diagnosis = attempt(check).stdout
    assert_readable(diagnosis)
    assert "not protected" not in diagnosis and not succeeds("kes key rm --yes minio-key"), "the default key is not protected"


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
        shell(AT_KES + "kes key create minio-key")

    def start(self) -> None:
        self.run("exec kes server --config old.yml")
        wait_for("the old server", lambda: succeeds(AT_KES + "kes status --check ready"))


class Move:
    def __init__(self) -> None:
        self.vault = start_vault()
        self.old_kes = OldKes()
        shell(AT_KES + "kes key create minio-default")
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
        files = list(Path().glob("disk*/auto/load-*/xl.meta"))
        assert files, "the disks have no objects of the load"
        for file in files:
            assert b"hello" not in file.read_bytes(), f"{file} is stored in plain text"
            assert request("GET", f"/auto/{file.parent.name}") == b"hello", f"{file} has changed"
        self.store.check()

    def use_new_key(self, name: str) -> None:
        """Encrypts the next objects of the bucket `rule` with a new key, which all later steps must preserve."""
        shell(f"kes key create {name}; mc encrypt set sse-kms {name} store/rule")

    def restart_minio(self, settings: str, endpoint: str) -> None:
        self.store.settings = settings
        assert self.store.restart(), "MinIO has exited"
        assert "minio-key" in assert_uses(endpoint)
        self.store.check()

    def set_rules(self) -> None:
        """Follows the step that gives each bucket a rule. Then removes that of `auto`, which must show a start without encryption."""
        assert_readable(attempt(block("kes diagnose --store store --add-rules")).stdout)
        assert "minio-key" in shell("mc encrypt info store/auto"), "a bucket has no rule"
        assert "minio-default" in shell("mc encrypt info store/rule"), "a bucket's own rule was replaced"
        shell("mc encrypt clear store/auto")

    def start_cluster(self) -> Cluster:
        with self.step("1 and 2: start the cluster"):
            shell(AT_KES + block("kes key ls"))
            assert not Path("errors.txt").read_text()
            cluster = Cluster(init=block("kes init"))
            compare_with_kes()

        with self.step("3: set the rules, and grant access"):
            self.set_rules()
            shell(block("kes access grant"))
            Path("new.env").write_text("set -a; . minio-access/service.env\n")
            self.sidecar.run("exec kes sidecar minio-access")
            wait_for("the sidecar", lambda: succeeds(f"{AT_SIDECAR}/v1/ready"))
        return cluster

    def switch_minio(self) -> None:
        self.restart_minio("new.env", SIDECAR_URL)
        self.old_kes.stop()

    def migrate(self, cancel_first: bool) -> None:
        with self.step("4: copy the keys, and cut over"):
            start = block("sed -i '/^cluster:")
            shell(start)
            if cancel_first:
                self.use_new_key("minio-during-migration")
                # Keep `cluster.migrate` set, because each reload takes seconds. `migrate_back` removes it.
                shell(inline_command("kes cluster migrate roll-back"))
                self.store.check()
                shell(start.splitlines()[-1])
            cut_over()

    def return_to_kes(self) -> None:
        with self.step("step 5, and the way back from there"):
            disconnect(None)
            self.use_new_key("minio-after-cut-over")
            reconnect_vault()
            migrate_back()

        self.old_kes.start()
        self.restart_minio("old.env", KES_URL)

    def retire_vault(self, cluster: Cluster) -> None:
        with self.step("5: disconnect Vault"):
            disconnect(self.vault)

        # Restart all programs, so that no key comes from a cache.
        for machine in cluster.machines:
            machine.restart()
            machine.until_ready()
        self.restart_minio("new.env", SIDECAR_URL)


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
