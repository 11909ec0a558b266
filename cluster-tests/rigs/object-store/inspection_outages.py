#!/usr/bin/env python3
"""Checks that overload, restarts and interruptions don't change the result of `kes diagnose --store --all-objects`.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import signal
from pathlib import Path

from distributed import commands
from machines import AS_ADMIN, Service, attempt, shell
from processes import TIMEOUT, wait_for
from store_report import PAGE, Report, Site, bucket_with_key, finish_set_up, restart, run_steps, running_site, upload

OBJECTS = 20_000
PROGRESS = Path("scan.progress")
PROBLEMS = Path("problems.jsonl")


class Scan(Service):
    """One run of the manual's command."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.run(f"{AS_ADMIN} exec {commands('Read all objects', page=PAGE)}")

    def until_more_pages(self) -> None:
        def lines() -> int:
            self.check_running()
            return PROGRESS.read_text().count("\n") if PROGRESS.exists() else 0

        wanted = max(lines(), 1) + 2
        wait_for("two more pages", lambda: lines() >= wanted)

    def pauses(self) -> int:
        return self.log.read_text().count("waiting up to 15 minutes")

    def until_pause(self, number: int) -> None:
        wait_for("the scan to pause", lambda: self.pauses() >= number)

    def interrupt(self) -> str:
        assert self.child
        self.child.send_signal(signal.SIGINT)
        return self.output()

    def output(self) -> str:
        assert self.child and self.child.wait(5 * TIMEOUT) == 1
        return self.log.with_suffix(".out").read_text()

    def result(self) -> tuple[str, list[str]]:
        """Returns the table and the problems of a scan that reaches its end."""
        table = self.output().partition("\n\n")[0]
        problems = sorted(PROBLEMS.read_text().splitlines())
        PROBLEMS.unlink()
        assert not PROGRESS.exists()
        return table, problems


def fill(site: Site) -> None:
    """The objects with problems are at the start and at the end, so that they belong to different runs."""
    finish_set_up()
    shell("mc mb store/data")
    restart(site.store, "unset MINIO_KMS_AUTO_ENCRYPTION")
    upload(["data/0-plain", "data/z-plain"])

    shell("kes key create minio-data; mc encrypt set sse-kms minio-data store/data")
    upload(f"data/{start}-unreadable-{number}" for start in "0z" for number in range(20))
    shell("kes key rotate minio-data; kes key version disable minio-data 1")
    upload(f"data/{number:05}" for number in range(OBJECTS - 142))
    bucket_with_key("later")
    upload(f"later/{number}" for number in range(100))


def disturbed_scan(site: Site) -> None:
    undisturbed = Scan("undisturbed")
    expected = undisturbed.result()
    print(expected[0])
    assert f"{OBJECTS - 142} " in expected[0] and len(expected[1]) == 42 and not undisturbed.pauses()

    restart(site.store, "export MINIO_API_REQUESTS_MAX=12")
    scan = Scan("first")
    scan.until_more_pages()
    assert "in use by another scan" in attempt(commands("Read all objects", page=PAGE)).stderr

    for process in site.store.processes.values():
        process.kill()
    scan.until_pause(1)
    assert site.store.start(), "MinIO has exited"
    scan.until_more_pages()

    pauses = scan.pauses()
    site.sidecar.kill()
    scan.until_pause(pauses + 1)
    sample = Report("store/later --skip-log").expect("store_kms_unreachable", "store_not_checked")
    assert sample.checks["objects"] == "not_checked"
    site.sidecar.restart()
    scan.until_more_pages()

    assert "repeat the command to continue" in scan.interrupt() and not PROBLEMS.exists()
    assert scan.pauses() < 10, scan.log.read_text()

    # The earlier results hold after a rotation, but not for other keys.
    shell("kes key version enable minio-data 1")
    assert "a change of the key minio-data" in attempt(commands("Read all objects", page=PAGE)).stderr
    shell("kes key version disable minio-data 1; kes key rotate minio-data; kes key rotate minio-later")

    killed = Scan("killed")
    killed.until_more_pages()
    killed.kill()

    last = Scan("last")
    assert last.result() == expected, last.output()
    assert "continued a scan" in last.output()


def key_server_is_down(site: Site) -> None:
    """A scan doesn't wait for a key server that is down from its start, and calls no object unreadable."""
    site.sidecar.kill()
    report = Report("store/later --all-objects --skip-log").expect("store_kms_unreachable", "store_not_checked")
    assert report.store["coverage"] == "interrupted" and not report.counts()


if __name__ == "__main__":
    with running_site(__doc__) as running:
        run_steps(running, fill, disturbed_scan, key_server_is_down)
