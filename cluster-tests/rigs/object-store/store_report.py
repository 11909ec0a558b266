"""Runs `kes diagnose --store`, and has what the rigs of the suite `minio-diagnosis` share."""

import argparse
import json
import os
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from contents import PASSWORD, Client
from machines import Cluster, Service, attempt, shell, workspace
from processes import wait_for
from store import Sidecar, Store, is_healthy

PAGE = "repair/stores.md"
PORT = 9000
OTHER_PORT = 9100

client = Client("127.0.0.1")


class Report:
    """The result of `kes diagnose --store`. The shell words `before` precede the command."""

    def __init__(self, arguments: str = "store", output: str = "", before: str = "") -> None:
        done = None if output else attempt(f"{before} kes diagnose --json --store {arguments}")
        assert not done or done.stdout, done
        parsed = json.loads(done.stdout if done else output)
        self.store = parsed.get("store")
        self.checks: dict[str, str] = {check["part"]: check["result"] for check in parsed["checks"]}
        self.problems: list[dict[str, Any]] = [finding for finding in parsed["findings"] if finding["severity"] != "note"]
        self.notes: dict[str, str] = {finding["code"]: finding["message"] for finding in parsed["findings"] if finding["severity"] == "note"}

        assert parsed["ok"] == (not self.problems) == (set(self.checks.values()) <= {"passed", "not_applicable"}), parsed
        assert not done or done.returncode == (0 if parsed["ok"] else 1), done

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


class Site(NamedTuple):
    cluster: Cluster
    sidecar: Sidecar
    store: Store


@contextmanager
def running_site(description: str | None, servers: int = 1) -> Iterator[Site]:
    """Starts a cluster, a sidecar and a MinIO with the alias `store`, from the programs on the command line."""
    parser = argparse.ArgumentParser(description=description)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc):
        cluster, sidecar = Cluster(), Sidecar()
        Path("settings").write_text(". ./minio-access/env")
        store = Store(servers, settings="settings", first_port=PORT)
        os.environ["MC_HOST_store"] = alias_url(PORT)
        yield Site(cluster, sidecar, store)


def run_steps(site: Site, *steps: Callable[[Site], None]) -> None:
    for step in steps:
        began = time.monotonic()
        step(site)
        print(f"{step.__name__}: passed in {time.monotonic() - began:.0f} s", flush=True)


def alias_url(port: int) -> str:
    return f"http://admin:{PASSWORD}@127.0.0.1:{port}"


def finish_set_up() -> None:
    """Takes the steps without which the check of a new store doesn't pass."""
    shell("mc encrypt set sse-kms minio-default store/auto; kes access grant minio")


def start_other_minio() -> Service:
    """Starts a MinIO without a key server, with the alias `other`."""
    other = Service("other")
    other.run(f"""export MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD={PASSWORD}
        exec minio server --address 127.0.0.1:{OTHER_PORT} other""")
    os.environ["MC_HOST_other"] = alias_url(OTHER_PORT)
    wait_for("the other MinIO", partial(is_healthy, OTHER_PORT))
    return other


def upload(names: Iterable[str]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(client.put, names))


def bucket_with_key(name: str) -> None:
    shell(f"kes key create minio-{name}; mc mb store/{name}; mc encrypt set sse-kms minio-{name} store/{name}")


def restart(store: Store, variables: str = "") -> None:
    """Restarts MinIO with the shell commands `variables` after its usual settings."""
    Path(store.settings).write_text(f". ./minio-access/env\n{variables}\n")
    assert store.restart(), "MinIO has exited"
