#!/usr/bin/env python3
"""Gives a real MinIO faults that look healthy, and checks that `kes diagnose --store` finds each. Follows repair/stores.md.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import base64
import hashlib
import json
import os
import re
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from contents import ODD_NAMES, PASSWORD
from distributed import commands
from machines import AS_ADMIN, OWN_ADDRESS, attempt, shell, succeeds
from processes import wait_for
from store import Store
from store_report import (
    OTHER_PORT,
    PAGE,
    PORT,
    Report,
    Site,
    bucket_with_key,
    client,
    restart,
    run_steps,
    running_site,
    start_other_minio,
    upload,
)

MANY = 5000
PAGE_ENTRIES = 1000
SAMPLE_ENTRIES_MAX = 10_000
NAMES = (*ODD_NAMES, "a+b %2B", "\x01\x1b[2J\x7f\r", "日本語/ключ", "<&>]]>", "a?b#c;d=e", "[minio_cache:v2]")


def rule_of(bucket: str) -> str:
    """Returns what `mc` prints for the encryption rule, which is nothing if there is none."""
    return attempt(f"mc encrypt info store/{bucket}").stdout


def set_up(site: Site) -> None:
    shell("kes key edit --deletion-allowed true minio-default")
    report = Report().expect("bucket_without_rule", "store_key_unprotected")
    assert report.store["kms_endpoints"] == {"https://127.0.0.1:7370": True}
    assert "replicat" in report.finding("bucket_without_rule")["action"]
    refused = Report("store --add-rules").expect("bucket_without_rule", "store_key_unprotected")
    assert "checks of the keys" in refused.finding("bucket_without_rule")["message"] and not rule_of("auto")
    report.follow("store_key_unprotected")
    report.follow("bucket_without_rule")

    site.store.check()
    key = os.urandom(32)
    customer_key = {"algorithm": "AES256", "key": base64.b64encode(key).decode()}
    customer_key["key-md5"] = base64.b64encode(hashlib.md5(key).digest()).decode()
    headers = {f"x-amz-server-side-encryption-customer-{name}": value for name, value in customer_key.items()}
    over_tls(site.store, headers)

    sample = shell(commands("Check a sample", page=PAGE))
    assert f"checked only a sample: 3 objects in 2 buckets at http://127.0.0.1:{PORT}" in sample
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

    alias = f"MC_HOST_tls=https://admin:{PASSWORD}@127.0.0.1:{PORT}"
    assert "AWS_CA_BUNDLE" in Report("tls", before=alias).finding("store_unreachable")["action"]
    Report("tls --skip-log", before=f"{alias} AWS_CA_BUNDLE=.minio/certs/public.crt").expect()

    shell(f"cp .minio/certs/public.crt .mc/certs/CAs; mc alias set secure {url} admin {PASSWORD}; echo stray >.mc/certs/CAs/.DS_Store")
    Report("secure --skip-log", before="AWS_CA_BUNDLE=minio-access/sidecar.crt").expect()

    # The certificate lacks this name, as at a forwarded port. The cluster is verified nevertheless.
    alias = f"MC_HOST_tls=https://admin:{PASSWORD}@{OWN_ADDRESS}:{PORT}"
    assert "MC_INSECURE" in Report("tls", before=alias).finding("store_unreachable")["action"]
    assert "store_insecure" in Report("tls --skip-log", before=f"{alias} MC_INSECURE=true").expect().notes
    report = Report("tls --skip-log", before=f"{alias} MC_INSECURE=true KES_CA_FILE=.minio/certs/public.crt")
    assert report.checks["keys_in_cluster"] == "not_checked"

    shell("rm -r .minio/certs")
    restart(store)


def rights(_: Site) -> None:
    """The policy of the manual suffices, and without any of its actions, the check doesn't pass."""
    policy = commands("Rights", page=PAGE, language="json")
    os.environ["MC_HOST_checker"] = f"http://checker:{PASSWORD}@127.0.0.1:{PORT}"
    shell(f"mc admin user add store checker {PASSWORD}")

    for action in ["", "s3:GetEncryptionConfiguration", "s3:ListBucket", "s3:GetObject", "kms:Status", "kms:KeyStatus", "admin:ConsoleLog"]:
        harmless = {"s3": "s3:GetBucketLocation", "kms": "kms:Version", "admin": "admin:ServerInfo"}.get(action.partition(":")[0])
        Path("policy.json").write_text(re.sub(f'"{action}(Version)?"', f'"{harmless}"', policy) if action else policy)
        shell("mc admin policy create store check policy.json; mc admin policy attach store check --user checker || true")
        # An earlier result for the log would hide the missing right.
        shell("rm -rf .cache/kes/store-logs")
        report = Report("checker --all-objects").expect(*(["store_not_checked"] if action else []))
        assert all("'Rights'" in finding["action"] for finding in report.problems), report.problems

    for arguments, advice in [
        ("store/missing", "name of the bucket"),
        ("store/auto/missing", "prefix"),
        ("store --server 127.0.0.1:1", "KES_SERVER"),
        ("wrong", "secret key"),
        ("unknown", "access key"),
    ]:
        aliases = f"MC_HOST_wrong=http://admin:wrong@127.0.0.1:{PORT} MC_HOST_unknown=http://nobody:wrong@127.0.0.1:{PORT}"
        report = Report(f"{arguments} --skip-log", before=aliases).expect("store_not_checked")
        assert all(advice in finding["action"] for finding in report.problems), report.problems


def add_rules(_: Site) -> None:
    """`--add-rules` keeps other rules and MD5 ETags, and leaves a bucket alone that is or may be replicated."""
    other = start_other_minio()
    bucket_with_key("own")
    shell(f"""mc mb store/{{new,etags,has-s3}}; mc mb --with-versioning store/source other/target
        mc replicate add store/source --remote-bucket http://admin:{PASSWORD}@127.0.0.1:{OTHER_PORT}/target""")
    client.put("has-s3/object", {"x-amz-server-side-encryption": "AES256"})

    # This user may read the rules, but neither see the replication nor set a rule.
    Path("reader.json").write_text(commands("Rights", page=PAGE, language="json"))
    shell("mc admin policy create store check reader.json")
    for finding in Report("checker --add-rules").expect("bucket_without_rule").problems:
        assert "replication is unknown" in finding["message"] and "'Rights'" in finding["action"], finding
    assert "'Rights'" in Report("checker/new --add-rules --yes").finding("bucket_without_rule")["action"]
    assert "takes no prefix" in attempt("kes diagnose --store store/new/a --add-rules").stderr

    Report("store --add-rules --server 127.0.0.1:1").expect("bucket_without_rule", "store_not_checked")
    shell("kes key disable minio-own")
    Report("store --add-rules").expect("bucket_without_rule", "store_key_unusable")
    shell("kes key enable minio-own")
    assert not rule_of("new")

    assert "sse-s3" in Report("store/etags --add-rules --rule sse-s3").expect().notes["bucket_rule_added"]
    [skipped] = Report("store --add-rules").expect("bucket_without_rule").problems
    assert skipped["bucket"] == "source" and not rule_of("source")
    assert "bucket_rule_added" not in Report("store/own --add-rules --rule sse-s3").expect().notes
    assert "'--yes'" in Report("store/source --add-rules").finding("bucket_without_rule")["action"]
    Report("store/source --add-rules --yes").expect()
    for bucket, rule in {"new": "minio-default", "source": "minio-default", "own": "minio-own", "etags": "sse-s3", "has-s3": "sse-s3"}.items():
        assert rule in rule_of(bucket), (bucket, rule_of(bucket))

    md5 = hashlib.md5(client.put("etags/object")).hexdigest()
    assert client.get("etags/object").headers["etag"].strip('"') == md5

    shell("mc replicate rm --all --force store/source; mc rb --force store/{new,etags,has-s3,own,source}")
    other.stop()


def status_right(site: Site) -> None:
    """MinIO works although its policy lacks /v1/status, as in the example of the Operator."""
    shell("""kes access grant direct --force --keys 'minio-*' --preset object-store
        kes policy show --json direct | jq '{allow: .allow | del(.["/v1/status"])}' >direct.json
        kes policy create --force direct direct.json""")
    restart(site.store, ". ./direct-access/env")
    [finding] = Report("store --all-objects").expect("store_not_checked").problems
    assert "/v1/status" in finding["action"] and "sidecar" not in finding["action"]
    restart(site.store)


def plain_text(site: Site) -> None:
    """MinIO runs without a key server, and then without its automatic encryption."""
    shell("mc mb --with-versioning store/old; mc cp store/rule/ store/old --recursive >/dev/null")
    restart(site.store, "unset ${!MINIO_KMS_@}")
    Report().finding("store_without_kms")
    assert "key server again" in Report().finding("unreadable_objects")["action"]

    restart(site.store, "unset MINIO_KMS_AUTO_ENCRYPTION")
    client.put("old/2500/hidden")
    shell("mc rm store/old/2500/hidden")
    Report().expect("bucket_without_rule", "plain_objects")
    Report("store --add-rules").expect("plain_objects")

    upload(f"old/{number:04}/object" for number in range(MANY))
    Report().expect()
    report = Report("store/old --all-objects").expect("plain_objects")
    assert report.counts() == {"encrypted": MANY + 1, "plain": 1}
    [found] = report.finding("plain_objects")["objects"]
    assert found["name"] == "2500/hidden"

    shell(f"mc rm --version-id {found['version']} store/old/2500/hidden")
    restart(site.store)


def wait_until(moment: float) -> None:
    wait_for("a later second", lambda: time.time() > moment)


def first_start(site: Site) -> None:
    """An upload between the creation of the default key and MinIO's start with it is no fault. A later plain one is."""
    next_key = "export MINIO_KMS_KES_KEY_NAME=minio-next"
    shell("kes key create minio-next; kes key edit --deletion-allowed false minio-next; mc mb store/switch")
    for name, codes in (("early", ()), ("late", ("plain_objects",))):
        restart(site.store, "unset ${!MINIO_KMS_@}")
        shell("mc encrypt clear store/switch")
        client.put(f"switch/{name}")
        # MinIO reports its uptime in whole seconds.
        wait_until(time.time() + 2)

        restart(site.store, next_key)
        Report("store/switch --add-rules").expect(*codes)
        overview = json.loads(attempt("kes overview --json --store store/switch").stdout)
        assert ("problem" in [line["status"] for line in overview["lines"] if line["part"] == "object_stores"]) == bool(codes), overview

    shell("mc rb --force store/switch")
    restart(site.store)


def static_key(site: Site) -> None:
    """An object is encrypted with a static key that the cluster lacks."""
    key = f"minio-static:{base64.b64encode(os.urandom(32)).decode()}"
    shell("mc mb store/static")
    restart(site.store, f"unset ${{!MINIO_KMS_KES_@}}; export MINIO_KMS_SECRET_KEY={key}")
    client.put("static/object", {"x-amz-server-side-encryption": "aws:kms", "x-amz-server-side-encryption-aws-kms-key-id": "minio-static"})
    assert "static key: import it" in Report("store/static").finding("store_key_missing")["action"]

    restart(site.store)
    assert "MINIO_KMS_SECRET_KEY), import it" in Report("store/static").finding("unreadable_objects")["action"]
    shell(f"kes key import minio-static --in - <<<{key}")
    Report("store/static").expect("bucket_without_rule").follow("bucket_without_rule")


def names(_: Site) -> None:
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
        text = attempt("kes diagnose --store store/names --all-objects --skip-log --out names.jsonl").stdout
        lines = Path("names.jsonl").read_text()
        assert sorted(json.loads(line)["name"] for line in lines.split("\n")[:-1]) == sorted([*odd, *fillers, "zz"])
        assert not re.search("[\x00-\x09\x0b-\x1f\x7f]", text + lines)

        shell("kes key enable minio-names")
        fillers.append(f"more-{number}")
        client.put(f"names/{fillers[-1]}")
        shell("kes key disable minio-names")

    assert not re.search("[\x00-\x09\x0b-\x1f\x7f]", attempt("kes diagnose --store $'store/names/z/\\x01'").stdout)
    shell("kes key enable minio-names")


def unusable_keys(_: Site) -> None:
    bucket_with_key("many")
    upload(f"many/{number}" for number in range(MANY))
    shell("kes key disable minio-many")

    began = time.monotonic()
    report = Report("store/many --all-objects").expect("store_key_unusable", "unreadable_objects")
    print(f"{MANY} objects of a disabled key: {time.monotonic() - began:.1f} s")
    assert report.counts() == {"unreadable": MANY} and time.monotonic() - began < 180
    report.follow("unreadable_objects")

    shell("kes key rm --yes minio-many")
    Report("store/many").expect("store_key_unusable", "store_key_missing", "unreadable_objects").follow("store_key_missing")

    shell("for version in 1 2; do kes key rotate minio-many; kes key version disable minio-many $version; done")
    Report("store/many").expect("unreadable_objects").follow("unreadable_objects")
    Report("store/many").expect()

    shell("for step in disable rm purge; do kes key version $step --yes minio-many 1; done")
    assert "version 1 was purged" in Report("store/many").finding("unreadable_objects")["action"]
    shell("mc rb --force store/many")


def changes_during_a_scan(_: Site) -> None:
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


def delete_markers(_: Site) -> None:
    """A sample looks beyond the delete markers at the start of a bucket. Without an object, it passes only for an empty bucket."""

    def add_marker(number: int) -> None:
        version = client.send("PUT", f"markers/a-{number}", body=b"old").headers["x-amz-version-id"]
        assert client.send("DELETE", f"markers/a-{number}").headers["x-amz-delete-marker"] == "true"
        assert client.send("DELETE", f"markers/a-{number}", f"versionId={version}").status == 204

    def add_empty(number: int) -> None:
        assert client.send("PUT", f"markers/b-{number}").status == 200

    bucket_with_key("markers")
    shell("mc version enable store/markers")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add_marker, range(300)))
    assert not Report("store/markers").expect().counts()

    client.put("markers/object")
    shell("kes key rotate minio-markers; kes key version disable minio-markers 1")
    Report("store/markers").expect("unreadable_objects").follow("unreadable_objects")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add_empty, range(300, SAMPLE_ENTRIES_MAX)))
    assert "--all-objects" in Report("store/markers").expect("store_not_checked").problems[0]["action"]
    assert Report("store/markers/o").expect().counts() == {"encrypted": 1}
    shell("rm -r disk*/markers/b-*")


def remote_tier(_: Site) -> None:
    tier = start_other_minio()
    bucket_with_key("cold")
    shell(f"""mc mb other/cold
        mc ilm tier add minio store COLD --endpoint http://127.0.0.1:{OTHER_PORT} --access-key admin --secret-key {PASSWORD} --bucket cold
        mc ilm rule add --transition-days 0 --transition-tier COLD store/cold""")
    client.put("cold/object")
    wait_for("the transition", lambda: "COLD" in shell("mc ls store/cold"))

    for arguments in ("store/cold --skip-log", "store/cold --skip-log --all-objects"):
        assert "--read-tiers" in Report(arguments).expect("store_not_checked").problems[0]["action"]
        assert Report(f"{arguments} --read-tiers").expect().counts() == {"encrypted": 1}

    shell("kes key rotate minio-cold; kes key version disable minio-cold 1")
    assert "store_key_retired" in Report("store/cold --all-objects").notes
    Report("store/cold --all-objects --read-tiers").expect("unreadable_objects").follow("unreadable_objects")

    # Without the flag, nothing needs the tier. With it, the tier's failure is no fault of a key.
    tier.kill()
    assert "not read from its remote tier" in Report("store/cold --all-objects").problems[0]["message"]
    Report("store/cold --all-objects --read-tiers").expect("store_not_checked")
    shell("mc rb --force store/cold")


def lost_version(site: Site) -> None:
    bucket_with_key("lost")
    client.put("lost/old")
    shell("kes cluster snapshot save older; kes key rotate minio-lost")
    client.put("lost/new")
    shell("kes cluster snapshot save newer")

    for machine in site.cluster.machines:
        machine.node.stop()
    report = Report("store/lost").expect("store_kms_unreachable", "store_not_checked")
    assert "merge" not in str(report.problems)
    shell("rm -r kes-cluster/*/data; find kes-cluster -name '*.snapshot' -delete")
    for machine in site.cluster.machines:
        machine.start()
    shell("kes cluster status --wait; kes cluster snapshot restore older")

    wait_for("the key", lambda: "store_kms_unreachable" not in str(Report("store/lost").problems))
    finding = Report("store/lost --all-objects").expect("unreadable_objects").finding("unreadable_objects")
    assert [found["name"] for found in finding["objects"]] == ["new"] and "snapshot merge" in finding["action"]
    shell("kes cluster snapshot merge newer")
    restart(site.store)
    Report("store/lost --all-objects").expect()


def users(site: Site) -> None:
    """A user needs a version of the default key that neither the configuration nor an object needs."""
    shell(f"""kes key rotate minio-default; mc admin user add store bob {PASSWORD}
        kes key rotate minio-default; kes key version disable --yes minio-default 2""")
    assert "version 2" in Report("store/rule --all-objects").expect("store_key_unusable").problems[0]["message"]

    restart(site.store)
    wait_for("MinIO to load its users", lambda: "store_config_unreadable" in str(Report("store/rule").problems))
    Report("store/rule").expect("store_config_unreadable", "store_key_unusable").follow("store_key_unusable")
    restart(site.store)
    Report("store/rule").expect()

    shell("kes key edit --deletion-allowed true minio-default")
    shell("kes key rotate minio-default; for step in disable rm; do kes key version $step --yes minio-default 3; done")
    shell("kes key edit --deletion-allowed false minio-default")
    assert "version restore" in Report("store/rule").expect("store_key_unusable").problems[0]["action"]
    shell("kes key edit --deletion-allowed true minio-default; kes key version purge --yes minio-default 3")
    shell("kes key edit --deletion-allowed false minio-default")
    assert "store_key_retired" in Report("store/rule").expect().notes


def default_key(site: Site) -> None:
    """MinIO starts after its default key was replaced, and after its former default key was removed."""
    shell("mc encrypt set sse-s3 store/auto")
    client.put("auto/sse-s3")
    # Even with the right to create its default key, MinIO cannot replace the removed one.
    shell("kes policy show --json minio | jq '{allow}' >minio.json; kes policy create --force minio minio.json")
    shell("kes key edit --deletion-allowed true minio-default; kes key rm --yes minio-default")
    Report("store/rule").finding("store_key_unusable")
    assert not site.store.restart(), "MinIO has replaced its key"

    shell("kes key create --yes minio-default")
    restart(site.store)
    report = Report("store/auto").expect("store_config_unreadable", "store_key_replaced", "store_key_unprotected", "unreadable_objects")
    report.follow("store_key_replaced")
    report.follow("store_key_unprotected")
    restart(site.store)
    Report("store --all-objects").expect()

    shell("kes key create minio-2027; kes key edit --deletion-allowed true minio-default; kes key rm --yes minio-default")
    restart(site.store, "export MINIO_KMS_KES_KEY_NAME=minio-2027")
    Report("store/lost").finding("store_config_unreadable")


if __name__ == "__main__":
    with running_site(__doc__) as running:
        run_steps(running, set_up, rights, add_rules, status_right, plain_text, static_key, names, unusable_keys, changes_during_a_scan)
        run_steps(running, delete_markers, remote_tier, lost_version, users, first_start, default_key)
