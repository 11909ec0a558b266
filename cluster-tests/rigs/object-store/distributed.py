#!/usr/bin/env python3
"""Follows the manual with a distributed MinIO that is in use: four servers, each with its sidecar.

After each procedure, the buckets are unchanged except for what its page announces, and the disks have no new plain text.
Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
import base64
import hashlib
import json
import os
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import manual_pages
import move
from contents import BUCKETS, PASSWORD, Client, Facts, Version, assert_same, fill, is_healthy, markers_on_disks, new_marker
from hosts import DEFAULTS, Host, Hosts
from machines import OWN_ADDRESS, Cluster, Service, attempt, shell, succeeds, workspace
from move import AT_KES, KES_URL, PAGES, SIDECAR_URL, OldKes
from processes import repeat, wait_for
from store import assert_readable

PRODUCTION = "guide/production.md"
SIDECAR, BY_HAND = "deploy/sidecar.md", "Connect MinIO by hand"
ENCRYPTION = "x-amz-server-side-encryption"
KEY_ID = f"{ENCRYPTION}-aws-kms-key-id"

# What "Encrypt old objects" announces as different in a copy.
NEW_IN_A_COPY = ("etag", "last-modified", "LastModified", "x-amz-version-id", "expires", "x-amz-meta-x-amz-tagging-count")


def commands(title: str, number: int = 0, page: str = "deploy/minio.md", language: str = "sh") -> str:
    """Returns the blocks of a section, or the one with that number. The hosts have no user `kes`, and another path for its files."""
    text = manual_pages.commands(page, title, number, language)
    return re.sub(r"/etc/kes-access/\w+", f"{Path.cwd()}/host/access", text).replace("sudo chown", "true")


def sidecar_commands(title: str, number: int = 0) -> str:
    """Returns commands of the sidecar's page, for MinIO."""
    return commands(title, number, SIDECAR).replace("store", "minio")


class Site:
    """A MinIO with data and a user, and what must stay true of them."""

    cluster: Cluster

    def __init__(self, variables: str = "") -> None:
        """Starts MinIO with these additional variables, and fills it."""
        self.hosts = Hosts()
        self.clients = [Client(host.address) for host in self.hosts.all]
        os.environ["MC_HOST_store"] = f"http://admin:{PASSWORD}@{self.clients[0].address}:9000"
        self.former_variables = variables
        self.hosts.configure(variables)
        self.hosts.until_serving()

        self.secret = new_marker()
        wait_for("a new user", lambda: succeeds(f"mc admin user add store alice {self.secret}"))
        shell("mc admin policy attach store readwrite --user alice; mc mb store/no-rule")
        fill(self.clients[0])

        self.uploads: dict[str, bytes] = {}
        self.expected = self.clients[0].inventory()
        self.plain_anywhere = set(markers_on_disks())
        self.plain_in_buckets = markers_on_disks("[!.]*")
        assert bool(self.plain_in_buckets) != bool(variables), "the search for plain text does not work"

    def check(self) -> None:
        """Checks that each server encrypts, decrypts and knows the user, that nothing has changed, and that no plain text is new."""
        users = [Client(client.address, "alice", self.secret) for client in self.clients]
        for user in users:
            # MinIO loads its users in the background.
            wait_for("the user to have access", partial(has_access, user))
            name = f"no-rule/{len(self.uploads)}"
            self.uploads[name] = user.put(name)
        for user in users:
            for name, content in self.uploads.items():
                assert user.get(name).body == content, f"{name} has changed"

        # Take the inventory from another server each time.
        self.clients.append(self.clients.pop(0))
        assert_same(self.clients[0].inventory(), self.expected)
        assert set(markers_on_disks()) <= self.plain_anywhere, "the disks have new plain text"
        assert markers_on_disks("[!.]*") <= self.plain_in_buckets, "the disks have a new copy of plain text"

    def give_own_rules(self, key: str) -> None:
        """Gives two buckets a rule that the manual must keep, and stores objects under these rules and against them."""
        shell(f"mc encrypt set sse-kms {key} store/own-key; mc encrypt set sse-s3 store/sse-s3")
        for bucket in ("own-key", "sse-s3"):
            self.clients[0].put(f"{bucket}/encrypted")
        self.clients[0].put("versioned/encrypted", {ENCRYPTION: "aws:kms", KEY_ID: key})
        self.expected = self.clients[0].inventory()

    def set_rules(self, default_key: str, script: str = "") -> None:
        """Adds the rules. Then removes the rule of `no-rule`, which must reveal a server that runs without encryption."""
        assert_readable(attempt(script or commands("4. Check the result", 2, PRODUCTION)).stdout)
        shell("mc encrypt info store/no-rule; mc encrypt clear store/no-rule")
        for bucket in BUCKETS:
            rule = self.expected[Version(bucket, "", "encryption")]
            if not rule["xml"]:
                rule["xml"] = self.clients[0].get(bucket, "encryption=").body.decode()
                assert f">{default_key}<" in rule["xml"], rule

    def prepare_hosts(self) -> None:
        """Starts the sidecars, and replaces MinIO's former settings of a key server. They take effect at the next restart."""
        self.hosts.paste_on_each(sidecar_commands("Start the sidecar"))
        self.hosts.configure(*new_settings())

    def paste(self, script: str) -> None:
        """Runs commands of the manual, with the name of the unit that the hosts use."""
        unit = self.hosts.all[0].unit
        self.hosts.paste(script.replace("UNIT", unit))
        assert all(host.unit == unit for host in self.hosts.all), "the commands have started another unit"

    def go_back(self, endpoint: str) -> None:
        """Follows a way back to the former settings. A server on which the line in /etc/default/minio was forgotten must exit."""
        victim = self.hosts.all[-1]
        victim.configure(f"{self.former_variables}\n{new_settings()[0]}")
        assert not starts_again(victim), "MinIO runs with settings for two key servers"

        self.hosts.configure(self.former_variables)
        self.restart(endpoint)
        self.check()

    def endpoints(self) -> list[str]:
        """Runs the check after a restart, and returns the key server that it shows for each server."""
        output = attempt(commands("Restart MinIO", 2)).stdout
        assert_readable(output)
        return re.findall(r"^\S+\tonline\t\d*\t(.*)", output, re.MULTILINE)

    def restart(self, endpoint: str = SIDECAR_URL) -> None:
        former = {host.minio.pid for host in self.hosts.all}
        self.paste(commands("Restart MinIO", 1))
        assert former.isdisjoint(host.minio.pid for host in self.hosts.all), "a server was not restarted"
        assert self.endpoints() == [endpoint] * 4

    def protect(self, default_key: str) -> None:
        shell("kes cluster snapshot ls")
        assert not succeeds(f"kes key rm {default_key}"), "the default key is not protected"


def new_settings() -> tuple[str, str]:
    """Returns the handbook's line for /etc/default/minio, and its drop-in."""
    return commands(BY_HAND, page=SIDECAR, language="properties"), commands(BY_HAND, page=SIDECAR, language="ini")


def starts_again(host: Host) -> bool:
    """Restarts a server once. Returns whether it then serves, or has exited."""
    host.minio.stop()
    host.start_minio()
    wait_for("MinIO to serve or exit", lambda: not host.minio.is_running() or is_healthy(host.address, "cluster"))
    return host.minio.is_running()


def has_access(user: Client) -> bool:
    return user.send("GET", "no-rule", "location=").status == 200


def set_up() -> Site:
    """Connects a store that has never encrypted. `rigs/ansible/check.sh` runs the guide's commands that need ssh and Ansible."""
    site = Site()
    site.cluster = Cluster()
    shell(commands(BY_HAND, page=SIDECAR))
    site.prepare_hosts()
    site.restart()
    site.check()

    shell("kes key create minio-own")
    site.give_own_rules("minio-own")
    site.set_rules("minio-default")
    site.protect("minio-default")

    diagnosis = attempt("kes diagnose --store store").stdout
    assert_readable(diagnosis)
    assert re.search("^note .*plain text in", diagnosis, re.MULTILINE), diagnosis
    return site


def from_static_key() -> Site:
    static_key = f"MINIO_KMS_SECRET_KEY=my.key:{base64.b64encode(os.urandom(32)).decode()}\n"
    site = Site(static_key + "MINIO_KMS_AUTO_ENCRYPTION=on")
    site.give_own_rules("my.key")
    site.cluster = Cluster()

    page = "deploy/from-static-key.md"
    shell(static_key + commands("Import the key", page=page) + commands("Switch MinIO", 1, page))
    site.prepare_hosts()
    site.restart()
    site.check()

    print("   the way back, and the switch again", flush=True)
    site.go_back(endpoint="")
    site.prepare_hosts()
    site.restart()
    site.set_rules("my.key")
    site.protect("my.key")
    return site


def switch_from_kes(site: Site, old_kes: OldKes) -> None:
    """Changes MinIO's hosts by hand, instead of the playbook in step 3 of "Move in from MinIO KES"."""
    site.prepare_hosts()

    print("   the checks reveal a restart that has kept the former variables", flush=True)
    starts = {host: host.minio.log.read_text().count("API: ") for host in site.hosts.all}
    shell("mc admin service restart --json store")
    wait_for("the servers to restart", lambda: all(host.minio.log.read_text().count("API: ") > count for host, count in starts.items()))
    site.hosts.until_serving()
    assert site.endpoints() == [KES_URL] * 4
    move.assert_uses(KES_URL)

    site.restart()
    move.assert_uses(SIDECAR_URL)
    old_kes.stop()


def move_keys_into_cluster() -> None:
    shell(move.block("sed -i '/^cluster:"))
    move.cut_over()


def return_to_kes(site: Site, old_kes: OldKes) -> None:
    """Goes back from the cut-over. Vault must keep its copy of a key that the cluster has deleted."""
    shell("kes key rm --yes minio-unused; kes key create minio-later")
    site.uploads["no-rule/later"] = site.clients[0].put("no-rule/later", {ENCRYPTION: "aws:kms", KEY_ID: "minio-later"})

    [prefix] = re.findall(r"prefix, such as `(.*?)`", (PAGES / "operate/migration.md").read_text())
    shell(f"sed -i 's,prefix: kes$,prefix: {prefix},' old.yml kes-cluster/*/config.yml; kes reload")
    move.migrate_back()
    shell("vault kv get kv/kes/minio-unused")

    old_kes.start()
    site.go_back(KES_URL)


def from_kes() -> Site:
    """Follows "Move in from MinIO KES". A single Keswick server stands in for MinIO KES."""
    vault = move.start_vault()
    old_kes = OldKes()
    # The key that is removed later must not have the name of a default key, because `kes diagnose` rightly warns of such a removal.
    shell(AT_KES + "kes key create minio-own minio-unused")
    site = Site(Path("old.env").read_text().replace("old.crt", f"{Path.cwd()}/old.crt") + "MINIO_KMS_AUTO_ENCRYPTION=on")
    site.give_own_rules("minio-own")

    shell(AT_KES + move.block("kes key ls"))
    site.cluster = Cluster(init=move.block("kes init"))
    move.compare_with_kes()
    site.set_rules("minio-key", move.block("kes diagnose --store store --add-rules"))
    shell(commands("3. Switch MinIO to the cluster", 2, move.GUIDE))
    switch_from_kes(site, old_kes)
    site.check()

    print("   the keys move into the cluster, and all steps are undone", flush=True)
    move_keys_into_cluster()
    return_to_kes(site, old_kes)

    print("   the switch and the move again", flush=True)
    site.prepare_hosts()
    site.restart()
    old_kes.stop()
    move_keys_into_cluster()
    move.disconnect(vault)

    # Restart all programs, so that no key comes from a cache.
    for machine in site.cluster.machines:
        machine.restart()
        machine.until_ready()
    site.restart()
    return site


def copy_objects(bucket: str, in_shell: str = "bash", setting: str = "", limit: str = "5GiB") -> tuple[str, str]:
    """Pastes the blocks of "Encrypt old objects". Returns what the second block prints, and its errors."""
    find, copy = (commands("Encrypt old objects", number) for number in (1, 2))
    script = setting + find.replace("store/bucket", f"store/{bucket}") + "echo COPY\n" + copy.replace("5GiB", limit)
    done = attempt(f". {manual_pages.BLOCKS}; paste_into {in_shell} {shlex.quote(script)}")
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.partition("COPY\n")[2], done.stderr


def lasting(facts: Facts) -> Facts:
    return {name: value for name, value in facts.items() if name not in NEW_IN_A_COPY}


def old_objects(site: Site) -> None:
    print("   a locked bucket is refused, also if the user may not see the lock", flush=True)
    rules = [("Allow", "s3:*"), ("Deny", "s3:GetBucketObjectLockConfiguration")]
    statements = [{"Effect": effect, "Action": [action], "Resource": ["arn:aws:s3:::*"]} for effect, action in rules]
    Path("blind.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    shell(f"""mc admin user add store blind {PASSWORD}; mc admin policy create store blind blind.json
        mc admin policy attach store blind --user blind""")
    for setting in ("", "MC_HOST_store=${MC_HOST_store/admin/blind}\n"):
        assert "Nothing was copied" in copy_objects("locked", setting=setting)[1]

    print("   a bucket is refused if a copy could replace an old version", flush=True)
    for change in ("suspend store/versioned", "enable --excluded-prefixes changed store/versioned"):
        shell(f"mc version {change}")
        assert "Nothing was copied" in copy_objects("versioned")[1]
    shell("mc version enable store/versioned")

    print("   an object above the limit is named, and the others are copied", flush=True)
    assert re.findall("store/.*", copy_objects("versioned", limit="64MiB")[0]) == ["store/versioned/large"]
    for bucket, in_shell in (("versioned", "bash"), ("own-key", "zsh"), ("sse-s3", "bash")):
        left, errors = copy_objects(bucket, in_shell)
        assert "store/" not in left and not errors, left + errors

    encryption = {
        "versioned": {ENCRYPTION: "aws:kms", KEY_ID: "arn:aws:kms:minio-default"},
        "own-key": {ENCRYPTION: "aws:kms", KEY_ID: "arn:aws:kms:minio-own"},
        "sse-s3": {ENCRYPTION: "AES256"},
    }
    found = site.clients[0].inventory()
    latest = {version[:2]: version for version, facts in found.items() if facts.get("IsLatest") == "true"}
    for version, facts in list(site.expected.items()):
        is_plain = "content" in facts and ENCRYPTION not in facts and not version.key.endswith("/")
        if is_plain and facts["IsLatest"] == "true" and version.bucket != "locked":
            copy = latest[version[:2]]
            assert_same({copy: lasting(found[copy])}, {copy: lasting(facts) | encryption[version.bucket]})
            facts["IsLatest"] = "false"
            site.expected[copy] = found[copy]
    assert not markers_on_disks("own-key") + markers_on_disks("sse-s3"), "a bucket without versions still has plain text"

    print("   a user's secret key is plain text until it is replaced", flush=True)
    assert site.secret in markers_on_disks(".minio.sys/config")
    site.secret = new_marker()
    shell(f"mc admin user add store alice {site.secret}")
    assert not markers_on_disks(".minio.sys/config")


def rotation(site: Site) -> None:
    for key in ("minio-default", "minio-own"):
        shell(commands("Rotate a key", page="guide/keys.md").replace("my-key", key))
    site.check()
    site.restart()


def api_key(site: Site) -> None:
    former = shell("kes identity of minio-access/apikey").strip()
    shell(sidecar_commands("Replace the API key", 1))
    site.hosts.paste_on_each(sidecar_commands("Start the sidecar"))
    site.check()

    site.restart()
    shell(sidecar_commands("Replace the API key", 2))
    assert former not in shell("kes identity ls"), "the former identity still has access"


def dead_sidecar(site: Site) -> None:
    """Checks that the health check of the manual fails on a host without its sidecar, and on no other host."""
    [check] = re.findall(r"must check `/minio/health/(\w+)`", (PAGES / PRODUCTION).read_text())
    *others, victim = site.hosts.all
    victim.sidecar.stop()
    assert not is_healthy(victim.address, check)
    assert all(is_healthy(host.address, check) for host in others)

    victim.start_sidecar()
    wait_for("the health check to pass", lambda: is_healthy(victim.address, check))


def no_variables(site: Site) -> None:
    """Checks that the line in /etc/default/minio makes a server exit if `service.env` has none of MinIO's variables."""
    victim = site.hosts.all[-1]
    victim.minio.stop()
    (victim.directory / "access/service.env").write_text(f"VAULT_ADDR={SIDECAR_URL}\n")
    victim.start_minio()
    wait_for("MinIO to exit", lambda: not victim.minio.is_running())
    assert "Invalid KMS configuration" in victim.minio.log.read_text() + victim.minio.log.with_suffix(".out").read_text()

    shell(f"cp minio-access/service.env {victim.directory}/access")
    site.hosts.until_serving()


def lost_files(site: Site) -> None:
    """Restarts a host without each of our files in turn. Its MinIO must exit, or else read and encrypt as before."""
    victim = site.hosts.all[-1]
    access = victim.directory / "access"

    def restart_host(lost: str) -> None:
        victim.sidecar.stop()
        victim.start_sidecar()
        listens = f"{victim.machine.inside} ss -Hltn 'sport = 7370' | grep ."
        wait_for("the sidecar to listen or exit", lambda: not victim.sidecar.is_running() or succeeds(listens))

        is_serving = starts_again(victim)
        if is_serving:
            site.hosts.until_serving()
            site.check()
        print(f"   without {lost}: MinIO", "reads and encrypts" if is_serving else "does not start", flush=True)

    for file in (victim.drop_in, access, *sorted(access.iterdir())):
        file.rename("lost")
        restart_host(str(file.relative_to(victim.directory)))
        Path("lost").rename(file)

    victim.configure(drop_in=new_settings()[1])
    restart_host("the line in /etc/default/minio")
    victim.configure(*new_settings())


def silo(site: Site) -> None:
    """Replaces the unit `minio` by `silo`, which lacks our drop-in at first."""
    for host in site.hosts.all:
        host.minio.stop()
        host.unit = "silo"
        host.start_minio()
    wait_for(
        "all servers to exit, or one to serve",
        lambda: not any(host.minio.is_running() for host in site.hosts.all) or is_healthy(site.hosts.all[0].address, "cluster"),
    )
    assert not any(host.minio.is_running() for host in site.hosts.all), "MinIO runs without a key server"

    site.hosts.configure(*new_settings())
    site.restart()


def questions(site: Site) -> None:
    """Checks the answers of "Before you turn on encryption" for ETags and for replication."""
    client = site.clients[0]
    shell("mc mb store/md5; mc mb --with-versioning store/replicated")

    def has_md5_etag(name: str) -> bool:
        md5 = hashlib.md5(client.put(name)).hexdigest()
        return client.get(name).headers["etag"].strip('"') == md5

    assert not has_md5_etag("md5/without-rule")
    shell(commands("Before you turn on encryption").replace("BUCKET", "md5"))
    site.set_rules("minio-default")
    assert has_md5_etag("md5/with-rule")

    target = Service("target")
    os.environ["MC_HOST_target"] = f"http://admin:{PASSWORD}@{OWN_ADDRESS}:9000"

    def start_target(settings: str = "") -> None:
        target.stop()
        target.run(f"set -a\n{DEFAULTS}{settings}\nexec minio server --address :9000 target-disk")
        wait_for("the target", lambda: succeeds("mc mb --ignore-existing --with-versioning target/replicated"))

    def is_replicated(name: str) -> bool:
        client.put(name)
        status = repeat(lambda: client.get(name).headers["x-amz-replication-status"], lambda status: status != "PENDING")
        assert status in ("COMPLETED", "FAILED"), status
        return status == "COMPLETED"

    start_target()
    shell("mc replicate add store/replicated --remote-bucket $MC_HOST_target/replicated")
    assert not is_replicated("replicated/refused")

    shell("kes access grant target --force --keys 'minio-*' --default-key minio-default --preset object-store")
    start_target(". target-access/service.env")
    wait_for("a replicated object", lambda: is_replicated(f"replicated/{new_marker()[5:]}"))
    shell("mc replicate rm --all --force store/replicated")
    target.stop()


def restore(site: Site) -> None:
    """Loses all nodes, and restores a scheduled snapshot that is older than MinIO's API key."""
    script = "kes cluster snapshot ls --json"
    wait_for("a backup of all keys", lambda: re.search(r'without_verified_backup": *0', attempt(script).stdout), seconds=300)
    shell("kes backup backup")
    api_key(site)

    for machine in site.cluster.machines:
        machine.power_off()
    shell("find kes-cluster -name '*.snapshot' -delete; rm -r kes-cluster/*/data; mkdir kept; mv kes-cluster kept")

    # The blocks that are left out need hosts with Ansible. `rigs/ansible/check.sh` runs them.
    site.paste("\n".join(host.command("sudo systemctl stop UNIT kes-sidecar@minio") for host in site.hosts.all))
    shell(commands("Without a recovery key", 0, "operate/restore.md").replace("/mnt/backup", "backup"))
    site.cluster.boot()
    shell("kes cluster snapshot restore backup\n" + commands("5. Check the access", 0, "guide/restore.md"))
    shell(commands("After a repair, restart MinIO", 1))
    site.restart()
    assert_readable(attempt(commands("After a repair, restart MinIO", 2)).stdout)


# Procedures that begin with their own store.
BEGINNINGS: dict[str, Callable[[], Site]] = {"set-up": set_up, "from-kes": from_kes, "from-static-key": from_static_key}

# Procedures that follow `set-up`, in this order.
SEQUELS: dict[str, Callable[[Site], None]] = {
    "rotation": rotation,
    "old-objects": old_objects,
    "api-key": api_key,
    "dead-sidecar": dead_sidecar,
    "no-variables": no_variables,
    "questions": questions,
    "lost-files": lost_files,
    "silo": silo,
    "restore": restore,
}


def run(beginning: str, sequels: list[str]) -> None:
    began = time.monotonic()
    print("--", beginning, flush=True)
    site = BEGINNINGS[beginning]()
    site.check()

    for name in sequels:
        print(f"-- {name} (after {time.monotonic() - began:.0f} s)", flush=True)
        SEQUELS[name](site)
        site.check()
    versions = sum(1 for version in site.expected if version.key)
    print(f"{versions} versions are as expected, and no plain text is new (after {time.monotonic() - began:.0f} s)", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc", "bao"):
        parser.add_argument(program)
    names = [*BEGINNINGS, *SEQUELS]
    parser.add_argument("procedures", nargs="*", default=names, help=f"some of {', '.join(names)}; by default all")
    options = parser.parse_args()
    if unknown := set(options.procedures) - set(names):
        parser.error(f"unknown procedures: {', '.join(unknown)}")

    sequels = [name for name in SEQUELS if name in options.procedures]
    runs = {name: sequels if name == "set-up" else [] for name in BEGINNINGS if name in options.procedures or name == "set-up" and sequels}
    if len(runs) > 1:
        # Give each store a new network.
        again = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", sys.executable, *sys.argv[:5]]
        for beginning, following in runs.items():
            subprocess.run([*again, beginning, *following], check=True)
        return

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc, vault=options.bao):
        run(*runs.popitem())


if __name__ == "__main__":
    main()
