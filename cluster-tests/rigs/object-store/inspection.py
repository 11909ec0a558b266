#!/usr/bin/env python3
"""Gives a real MinIO faults that look healthy, and checks that `kes diagnose --store` finds each. Follows repair/stores.md.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
import base64
import hashlib
import json
import os
import re
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from contents import ODD_NAMES, PASSWORD, Client
from distributed import commands
from machines import AS_ADMIN, Cluster, Service, attempt, shell, succeeds, workspace
from processes import wait_for
from store import Sidecar, Store, is_healthy

PAGE = "repair/stores.md"
PORT = 9000
MANY = 5000
PAGE_ENTRIES = 1000
NAMES = (*ODD_NAMES, "a+b %2B", "\x01\x1b[2J\x7f\r", "日本語/ключ", "<&>]]>", "a?b#c;d=e", "[minio_cache:v2]")

client = Client("127.0.0.1")


class Report:
    """The result of `kes diagnose --store`."""

    def __init__(self, arguments: str = "store", output: str = "") -> None:
        done = None if output else attempt(f"kes diagnose --json --store {arguments}")
        parsed = json.loads(done.stdout or done.stderr if done else output)
        assert not done or done.returncode == (0 if parsed["ok"] else 1), done
        self.store = parsed.get("store")
        self.problems: list[dict[str, Any]] = [finding for finding in parsed["findings"] if finding["severity"] != "note"]

    def expect(self, *codes: str) -> "Report":
        assert {finding["code"] for finding in self.problems} == set(codes), self.problems
        return self

    def finding(self, code: str) -> dict[str, Any]:
        found = [finding for finding in self.problems if finding["code"] == code]
        assert found, self.problems
        return found[0]

    def follow(self, code: str) -> None:
        """Runs the first command that a finding advises."""
        command = re.search(r"run '([^']+)'|run: (.*)", self.finding(code)["action"])
        assert command, self.finding(code)
        shell(command[1] or command[2])

    def counts(self) -> dict[str, int]:
        counts: Counter[str] = Counter()
        for bucket in self.store["buckets"]:
            for group in bucket["objects"]:
                counts[group["state"]] += group["count"]
        return dict(counts)


def upload(names: Iterable[str]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(client.put, names))


def bucket_with_key(name: str) -> None:
    shell(f"kes key create minio-{name}; mc mb store/{name}; mc encrypt set sse-kms minio-{name} store/{name}")


def restart(store: Store, variables: str = "") -> None:
    """Restarts MinIO with the shell commands `variables` after its usual settings."""
    Path(store.settings).write_text(f". ./minio-access/env\n{variables}\n")
    assert store.restart(), "MinIO has exited"


def set_up(store: Store) -> None:
    report = Report().expect("bucket_without_rule", "store_key_unprotected")
    assert report.store["kms_endpoints"] == {"https://127.0.0.1:7370": True}
    report.follow("bucket_without_rule")
    report.follow("store_key_unprotected")

    store.check()
    key = os.urandom(32)
    customer_key = {"algorithm": "AES256", "key": base64.b64encode(key).decode()}
    customer_key["key-md5"] = base64.b64encode(hashlib.md5(key).digest()).decode()
    headers = {f"x-amz-server-side-encryption-customer-{name}": value for name, value in customer_key.items()}
    over_tls(store, headers)

    assert "checked only a sample: 3 objects in 2 buckets" in shell(commands("7. Check the store"))
    assert re.search(r"auto +1 +encrypted with a customer's key", shell(commands("Read all objects", page=PAGE)))
    assert Path("problems.jsonl").read_text() == ""


def over_tls(store: Store, headers: dict[str, str]) -> None:
    """Uploads an object with a customer's key, which needs TLS. Checks that the certificates and the region of `mc` work."""
    shell("""mkdir -p .minio/certs .mc/certs/CAs
        kes identity new --ip 127.0.0.1 --key .minio/certs/private.key --cert .minio/certs/public.crt store""")
    Path(store.settings).write_text(". ./minio-access/env\nexport MINIO_SITE_REGION=eu-north-7\n")
    store.processes[PORT].kill()
    store.start_processes()

    url = f"https://127.0.0.1:{PORT}"
    wait_for("MinIO", lambda: succeeds(f"curl -fk {url}/minio/health/cluster"))
    options = "".join(f" -H '{name}: {value}'" for name, value in headers.items())
    shell(f"curl -fk -X PUT -d secret {options} {url}/auto/customer")

    variables = f"AWS_ACCESS_KEY_ID=admin AWS_SECRET_ACCESS_KEY={PASSWORD}"
    assert "store_unreachable" in attempt(f"{variables} kes diagnose --json --store {url}").stdout
    shell(f"{variables} AWS_CA_BUNDLE=.minio/certs/public.crt kes diagnose --store {url}/auto")
    shell(f"cp .minio/certs/public.crt .mc/certs/CAs; mc alias set secure {url} admin {PASSWORD}; kes diagnose --store secure")

    shell("rm -r .minio/certs")
    restart(store)


def rights(_: Store) -> None:
    """The policy of the manual suffices, and without any of its actions, the check doesn't pass."""
    policy = commands("Rights", page=PAGE, language="json")
    os.environ["MC_HOST_checker"] = f"http://checker:{PASSWORD}@127.0.0.1:{PORT}"
    shell(f"mc admin user add store checker {PASSWORD}")

    for action in ["", "s3:GetEncryptionConfiguration", "s3:ListBucket", "s3:GetObject", "kms:Status", "kms:KeyStatus", "admin:ConsoleLog"]:
        harmless = {"s3": "s3:GetBucketLocation", "kms": "kms:Version", "admin": "admin:ServerInfo"}.get(action.partition(":")[0])
        Path("policy.json").write_text(re.sub(f'"{action}(Version)?"', f'"{harmless}"', policy) if action else policy)
        shell("mc admin policy create store check policy.json; mc admin policy attach store check --user checker || true")
        Report("checker --all-objects").expect(*(["store_not_checked"] if action else []))

    Report("store/missing").expect("store_not_checked")
    Report("store/auto/missing").expect("store_not_checked")
    Report("store --server 127.0.0.1:1").expect("store_not_checked")


def plain_text(store: Store) -> None:
    """MinIO runs without a key server, and then without its automatic encryption."""
    shell("mc mb --with-versioning store/old; mc cp store/rule/ store/old --recursive >/dev/null")
    restart(store, "unset ${!MINIO_KMS_@}")
    Report().finding("store_without_kms")
    assert "key server again" in Report().finding("unreadable_objects")["action"]

    restart(store, "unset MINIO_KMS_AUTO_ENCRYPTION")
    client.put("old/2500/hidden")
    shell("mc rm store/old/2500/hidden")
    Report().expect("bucket_without_rule", "plain_objects").follow("bucket_without_rule")

    upload(f"old/{number:04}/object" for number in range(MANY))
    Report().expect()
    report = Report("store/old --all-objects").expect("plain_objects")
    assert report.counts() == {"encrypted": MANY + 1, "plain": 1}
    [found] = report.finding("plain_objects")["objects"]
    assert found["name"] == "2500/hidden"

    shell(f"mc rm --version-id {found['version']} store/old/2500/hidden")
    restart(store)


def names(_: Store) -> None:
    """Each odd name ends a page once. All objects are unreadable, so that the file of problems has every name."""
    bucket_with_key("names")
    shell("mc version enable store/names")
    odd = sorted((f"z/{name}" for name in NAMES), key=str.encode)
    fillers = [f"{number:04}" for number in range(PAGE_ENTRIES - len(odd))]
    upload(f"names/{name}" for name in odd + fillers + ["zz"])
    assert Report("store/names --all-objects").expect().counts() == {"encrypted": PAGE_ENTRIES + 1}

    shell("kes key disable minio-names")
    for number in range(len(odd)):
        shell("rm -f names.jsonl")
        text = attempt("kes diagnose --store store/names --all-objects --out names.jsonl").stdout
        lines = Path("names.jsonl").read_text()
        assert sorted(json.loads(line)["name"] for line in lines.split("\n")[:-1]) == sorted([*odd, *fillers, "zz"])
        assert not re.search("[\x00-\x09\x0b-\x1f\x7f]", text + lines)

        shell("kes key enable minio-names")
        fillers.append(f"more-{number}")
        client.put(f"names/{fillers[-1]}")
        shell("kes key disable minio-names")

    assert not re.search("[\x00-\x09\x0b-\x1f\x7f]", attempt("kes diagnose --store $'store/names/z/\\x01'").stdout)
    shell("kes key enable minio-names")


def unusable_keys(_: Store) -> None:
    bucket_with_key("many")
    upload(f"many/{number}" for number in range(MANY))
    shell("kes key disable minio-many")

    began = time.monotonic()
    report = Report("store/many --all-objects").expect("store_key_unusable", "unreadable_objects")
    print(f"{MANY} objects of a disabled key: {time.monotonic() - began:.1f} s")
    assert report.counts() == {"unreadable": MANY} and time.monotonic() - began < 60
    report.follow("unreadable_objects")

    shell("kes key rm minio-many")
    Report("store/many").expect("store_key_unusable", "store_key_missing", "unreadable_objects").follow("store_key_missing")

    shell("for version in 1 2; do kes key rotate minio-many; kes key version disable minio-many $version; done")
    Report("store/many").expect("unreadable_objects").follow("unreadable_objects")
    Report("store/many").expect()

    shell("for step in disable rm purge; do kes key version $step --yes minio-many 1; done")
    assert "version 1 was purged" in Report("store/many").finding("unreadable_objects")["action"]
    shell("mc rb --force store/many")


def changes_during_a_scan(_: Store) -> None:
    """Deleted objects are no finding, and an interrupted scan has not passed."""
    bucket_with_key("busy")
    upload(f"busy/{number:04}" for number in range(PAGE_ENTRIES))

    def decryptions() -> int:
        return sum(file.read_text().count("/v1/key/decrypt/minio-busy") for file in Path("kes-cluster").glob("*/audit.jsonl"))

    for is_interrupted in (True, False):
        before = decryptions()
        script = f"{AS_ADMIN} exec kes diagnose --json --store store/busy --all-objects --parallel 1"
        with subprocess.Popen(["bash", "-c", script], stdout=subprocess.PIPE, text=True) as scan:
            wait_for("the scan to begin", lambda: decryptions() > before + 1)  # noqa: B023
            scan.send_signal(signal.SIGINT if is_interrupted else signal.SIGSTOP)
            if not is_interrupted:
                shell("mc rm --recursive --force store/busy")
                scan.send_signal(signal.SIGCONT)
            report = Report(output=scan.communicate()[0])

        report.expect(*(["store_not_checked"] if is_interrupted else []))
        assert scan.returncode == int(is_interrupted) and report.store["buckets"][0]["complete"] != is_interrupted
        assert 0 < report.counts()["encrypted"] < PAGE_ENTRIES


def remote_tier(_: Store) -> None:
    tier = Service("tier")
    tier.run(f"""export MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD={PASSWORD}
        exec minio server --address 127.0.0.1:9100 tier""")
    wait_for("the tier", partial(is_healthy, 9100))
    bucket_with_key("cold")
    shell(f"""MC_HOST_tier=http://admin:{PASSWORD}@127.0.0.1:9100 mc mb tier/cold
        mc ilm tier add minio store COLD --endpoint http://127.0.0.1:9100 --access-key admin --secret-key {PASSWORD} --bucket cold
        mc ilm rule add --transition-days 0 --transition-tier COLD store/cold""")
    client.put("cold/object")
    wait_for("the transition", lambda: "COLD" in shell("mc ls store/cold"))

    # Without the tier, a read of the content would fail.
    tier.kill()
    Report("store/cold").expect()
    assert "remote tier" in Report("store/cold --all-objects").expect("store_not_checked").problems[0]["message"]
    shell("mc rb --force store/cold")


def lost_version(cluster: Cluster, store: Store) -> None:
    bucket_with_key("lost")
    client.put("lost/old")
    shell("kes cluster snapshot save older; kes key rotate minio-lost")
    client.put("lost/new")
    shell("kes cluster snapshot save newer")

    for machine in cluster.machines:
        machine.node.stop()
    report = Report("store/lost").expect("store_kms_unreachable", "unreadable_objects", "store_not_checked")
    assert "merge" not in str(report.problems)
    shell("rm -r kes-cluster/*/data; find kes-cluster -name '*.snapshot' -delete")
    for machine in cluster.machines:
        machine.start()
    shell("kes cluster status --wait; kes cluster snapshot restore older")

    wait_for("the key", lambda: "store_kms_unreachable" not in str(Report("store/lost").problems))
    finding = Report("store/lost --all-objects").expect("unreadable_objects").finding("unreadable_objects")
    assert [found["name"] for found in finding["objects"]] == ["new"] and "snapshot merge" in finding["action"]
    shell("kes cluster snapshot merge newer")
    restart(store)
    Report("store/lost --all-objects").expect()


def users(store: Store) -> None:
    """A user needs a version of the default key that neither the configuration nor an object needs."""
    shell(f"""kes key rotate minio-default; mc admin user add store bob {PASSWORD}
        kes key rotate minio-default; kes key version disable --yes minio-default 2""")
    restart(store)
    wait_for("MinIO to load its users", lambda: Report().problems)
    Report().expect("store_config_unreadable").follow("store_config_unreadable")
    restart(store)
    Report().expect()


def default_key(store: Store) -> None:
    """MinIO starts after its default key was replaced, and after its former default key was removed."""
    shell("mc encrypt set sse-s3 store/auto")
    client.put("auto/sse-s3")
    shell("kes key edit --deletion-allowed true minio-default; kes key rm --yes minio-default")
    Report("store/rule").finding("store_key_unusable")

    restart(store)
    report = Report("store/auto").expect("store_config_unreadable", "store_key_unprotected", "unreadable_objects")
    report.follow("store_config_unreadable")
    report.follow("store_key_unprotected")
    restart(store)
    Report("store --all-objects").expect()

    shell("kes key create minio-2027; kes key edit --deletion-allowed true minio-default; kes key rm --yes minio-default")
    restart(store, "export MINIO_KMS_KES_KEY_NAME=minio-2027")
    Report("store/lost").finding("store_config_unreadable")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc):
        cluster = Cluster()
        Sidecar()
        Path("settings").write_text(". ./minio-access/env")
        store = Store(settings="settings", first_port=PORT)
        os.environ["MC_HOST_store"] = os.environ[f"MC_HOST_admin{PORT}"]

        steps: list[Callable[[Store], None]] = [set_up, rights, plain_text, names, unusable_keys, changes_during_a_scan, remote_tier]
        steps += [partial(lost_version, cluster), users, default_key]
        for step in steps:
            began = time.monotonic()
            step(store)
            print(f"{getattr(step, 'func', step).__name__}: passed in {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main()
