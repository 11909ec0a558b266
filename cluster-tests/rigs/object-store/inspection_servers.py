#!/usr/bin/env python3
"""Checks `kes diagnose --store` with four servers, of which one starts without its configuration and then logs too much.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

from contents import PASSWORD
from machines import OWN_ADDRESS, shell
from processes import wait_for
from store import put_if_connected
from store_report import OTHER_PORT, PORT, Report, Site, alias_url, finish_set_up, run_steps, running_site, start_other_minio

PEER = PORT + 1
LOG_ENTRIES_MAX = 1000


def logged(site: Site, port: int, text: str) -> int:
    return site.store.processes[port].log.read_text().count(text)


def put(name: str, port: int) -> None:
    wait_for("MinIO to connect to its disks", partial(put_if_connected, f"/rule/{name}", b"content", port))


def skipped_log(site: Site) -> None:
    """The target of a replication has no key server. Checks with `--skip-log` don't make MinIO log that failure more often."""
    finish_set_up()
    start_other_minio()
    shell(f"""mc version enable store/rule; mc mb --with-versioning other/rule
        mc replicate add store/rule --remote-bucket {alias_url(OTHER_PORT)}/rule""")

    for _ in range(5):
        assert "store_log_skipped" in Report("store --skip-log").expect().notes
    for name in ("first", "second"):
        put(name, PORT)
        wait_for("the failed replication", partial(logged, site, PORT, f"rule/{name}("))
    assert logged(site, PORT, "rule/first(") == 1

    # Only the first of these checks reads the log.
    for _ in range(3):
        Report("store")
    put("third", PORT)
    wait_for("the failed replication", partial(logged, site, PORT, "rule/third("))
    assert logged(site, PORT, "rule/third(") <= 2

    wait_for("the finding", lambda: Report("store --skip-log").problems)
    finding = Report("store --all-objects --skip-log").expect("replication_failed").finding("replication_failed")
    assert finding["bucket"] == "rule" and finding["objects"][0]["name"] in ("first", "second", "third")


def healthy_servers(site: Site) -> None:
    """Short logs pass, unless a server can't be asked for its own."""
    assert Report("store/auto").expect().checks["log"] == "passed"

    inside = site.cluster.machines[0].inside
    shell(f"{inside} ip rule add ipproto tcp dport {PEER} prohibit")
    report = Report("far/auto", before=f"MC_HOST_far=http://admin:{PASSWORD}@{OWN_ADDRESS}:{PORT} {inside}")
    assert f"the log of http://{OWN_ADDRESS}:{PEER}: " in report.expect("store_not_checked").problems[0]["message"]


def long_log(site: Site) -> None:
    shell("kes key rotate minio-default; kes key version disable --yes minio-default 1")
    site.store.processes[PEER].kill()
    assert site.store.start(), "MinIO has exited"
    wait_for("the failed start", partial(logged, site, PEER, "Unable to initialize config"))
    shell("kes key version enable minio-default 1")
    Report("store/auto").expect("store_config_unreadable")

    def fails_to_replicate() -> int:
        put("probe", PEER)
        return logged(site, PEER, "rule/probe(")

    wait_for("the server to replicate", fails_to_replicate)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: put(f"many-{number}", PEER), range(LOG_ENTRIES_MAX + 50)))
    wait_for("a long log", lambda: logged(site, PEER, "rule/many-") > LOG_ENTRIES_MAX)

    for port in (PORT, PEER):
        [finding] = Report(f"admin{port}/auto").expect("store_not_checked").problems
        assert f"server http://{OWN_ADDRESS}:{PEER}: its log is full" in finding["message"], finding
    Report("store/auto --skip-log").expect()


def ended_replication(_: Site) -> None:
    Report("store --skip-log").expect("replication_failed")
    shell("mc replicate rm --all --force store/rule")
    wait_for("the check to pass", lambda: not Report("store --skip-log").problems)


if __name__ == "__main__":
    with running_site(__doc__, servers=4) as running:
        run_steps(running, skipped_log, healthy_servers, long_log, ended_replication)
