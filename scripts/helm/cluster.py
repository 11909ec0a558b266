#!/usr/bin/env python3
"""Installs, restarts, scales and repairs a cluster from the chart, with processes as pods: cluster.py HELM KES FOLDER

Commands, probes, volumes and environment come from the rendered manifests. See check.sh.
"""

import glob
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from typing import Any

import yaml

import api_server
from pods import NAMESPACE, Cluster, wait_for

HERE = os.path.dirname(os.path.abspath(__file__))
CHART = f"{HERE}/keswick"
PAGE = f"{HERE}/../../src/docs/kubernetes.md"
SERVER = f"https://keswick.{NAMESPACE}.svc:7373"
started = time.monotonic()


def step(text):
    print(f"-- {text} (after {time.monotonic() - started:.0f} s)", flush=True)


def documented(heading, kind="sh"):
    """Returns the code blocks below a heading of the manual."""
    with open(PAGE, encoding="utf-8") as file:
        section = file.read().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    blocks = re.findall(rf"^( *)```{kind}\n(.*?)^ *```", section, re.MULTILINE | re.DOTALL)
    return [re.sub(f"^{indent}", "", code, flags=re.MULTILINE) for indent, code in blocks]


class Release:
    """Simulates a Helm release, and an admin who manages it from the command line."""

    def __init__(self, helm, kes, work):
        self.helm, self.kes = helm, kes
        self.cluster = Cluster(kes, work)
        self.api = api_server.serve(self.cluster.find)
        self.make_secrets()

    def command(self, *arguments, **environment):
        """Runs `kes` with the given arguments and returns its standard output."""
        done = subprocess.run([self.kes, *arguments], env=environment, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"{arguments}: {done.stderr}")
        return done.stdout

    def shell(self, code, **environment):
        """Runs commands from the manual in the admin's folder, with a stub `kubectl` that records its arguments."""
        folder, notes = f"{self.cluster.work}/admin", f"{self.cluster.work}/kubectl"
        if not os.path.exists(folder):
            os.makedirs(f"{folder}/bin")
            os.symlink(self.kes, f"{folder}/bin/kes")
            with open(f"{folder}/bin/kubectl", "w", encoding="utf-8") as file:
                file.write(f"#!/bin/sh\nprintf '%s\\n' \"$@\" '' >>{notes}\n")
            os.chmod(f"{folder}/bin/kubectl", 0o755)
        environment["PATH"] = f"{folder}/bin:{os.environ['PATH']}"
        subprocess.run(["bash", "-euc", code], env=environment, cwd=folder, check=True)
        if not os.path.exists(notes):
            return
        with open(notes, encoding="utf-8") as file:
            calls = [call.split("\n") for call in file.read().split("\n\n") if call]
        os.remove(notes)
        for call in calls:
            if call[2:4] == ["create", "secret"]:
                self.cluster.secrets[call[5]] = self.secret(folder, call[4], call[6:])

    @staticmethod
    def secret(folder, kind, options):
        """Returns the content of the Secret that `kubectl create secret` would create."""

        def read(path):
            with open(f"{folder}/{path}", "rb") as file:
                return file.read()

        if kind == "tls":
            paths = dict(zip(options[::2], options[1::2], strict=True))
            return {"tls.key": read(paths["--key"]), "tls.crt": read(paths["--cert"])}
        content = {}
        for option in options:
            source, value = option.split("=", 1)
            name, _, value = value.rpartition("=")
            content[name or value] = read(value) if source == "--from-file" else value.encode()
        return content

    def make_secrets(self):
        """Creates the Secrets that an installation needs, with the commands from the manual."""
        for code in documented("Install")[:2]:
            self.shell(code)
        secrets = self.cluster.secrets
        assert set(secrets) == {"keswick-root-key", "keswick-admin", "keswick-tls"}, secrets.keys()
        certificate = f"{self.cluster.work}/admin/tls.crt"
        api_key = secrets["keswick-admin"]["api-key"].decode()
        self.admin_environment = {"KES_API_KEY": api_key, "KES_CA_FILE": certificate}

    def admin(self, *arguments, node=None):
        """Runs a `kes` command as the admin against `node`, or by default against any ready node."""
        server = f"https://{node}.keswick-nodes.{NAMESPACE}.svc:7373" if node else SERVER
        return self.command(*arguments, KES_SERVER=server, **self.admin_environment)

    def render(self, replicas, is_upgrade, *options):
        command = [self.helm, "template", "keswick", CHART, "--namespace", NAMESPACE]
        command += ["--set", f"replicas={replicas}", "--dry-run=server", "--kube-apiserver", self.api]
        command += ["--kube-version", "1.37", "--disable-openapi-validation", *(["--is-upgrade"] if is_upgrade else []), *options]
        environment = {"HOME": self.cluster.work, "PATH": os.environ["PATH"]}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(done.stderr)
        return [manifest for manifest in yaml.safe_load_all(done.stdout) if manifest]

    def install(self, replicas, *options):
        manifests = self.render(replicas, False, *options)
        self.apply_revision(manifests)
        return manifests

    def apply_revision(self, manifests: list[dict[str, Any]]) -> None:
        """Applies the manifests of a revision without its hooks, and runs its Jobs."""
        self.cluster.apply(manifests)
        for job in manifests:
            if job["kind"] == "Job" and "annotations" not in job["metadata"]:
                succeeded, text = self.cluster.run_job(job)
                assert succeeded, text
        self.cluster.until_ready()

    def upgrade(self, replicas, *options):
        """Simulates `helm upgrade`. Raises an error and changes nothing if a pre-upgrade hook fails."""
        manifests = self.render(replicas, True, *options)
        jobs = [manifest for manifest in manifests if manifest["kind"] == "Job"]
        hooks = [job for job in jobs if "annotations" in job["metadata"]]
        for job in hooks:
            if "pre-upgrade" in job["metadata"]["annotations"]["helm.sh/hook"].split(","):
                succeeded, text = self.cluster.run_job(job)
                if not succeeded:
                    raise RuntimeError(text)
        self.apply_revision(manifests)

    def members(self):
        """Returns the ID of each voter by name. An ID belongs to the node's volume."""
        status = yaml.safe_load(self.admin("cluster", "status", "--json"))
        return {member["name"]: member["id"] for member in status["members"] if member["voter"]}

    def check(self, replicas):
        """Checks that the cluster is healthy with `replicas` nodes that each have every key. Returns the members."""
        status = wait_for(
            "a healthy cluster",
            lambda: "● healthy" in (text := self.admin("cluster", "status")) and text,
        )
        members = self.members()
        assert sorted(members) == [f"keswick-{index}" for index in range(replicas)], status
        for node in members:
            plaintext = self.admin("key", "decrypt", "first", self.ciphertext, node=node)
            assert plaintext == self.plaintext, node
        assert not self.cluster.broken, self.cluster.broken
        return members

    def create_key(self):
        self.admin("key", "create", "first")
        data_key = yaml.safe_load(self.admin("key", "dek", "first"))
        self.ciphertext = data_key["ciphertext"]
        self.plaintext = self.admin("key", "decrypt", "first", self.ciphertext)


def main():
    release = Release(*sys.argv[1:])
    cluster = release.cluster

    step("install 3 nodes")
    first_revision = release.install(3)
    release.create_key()
    members = release.check(3)

    step("an upgrade restarts all nodes, and no member changes")
    release.upgrade(3, "--set", "config.log.error=debug")
    assert release.check(3) == members

    step("an upgrade while a node is down keeps a majority running")
    for down, restarts_others in (("keswick-0", True), ("keswick-2", False)):
        cluster.unschedulable = {down}
        cluster.stop([down], signal.SIGKILL)
        cluster.until_ready()
        try:
            cluster.apply(release.render(3, True))
            is_refused = False
        except RuntimeError as refusal:
            print(str(refusal).strip())
            is_refused = f"not ready: {down}" in str(refusal)
        assert cluster.fewest_ready == 2, cluster.fewest_ready
        assert is_refused == restarts_others
        release.render(3, True, "--set", "allowLossOfMajority=true")
        cluster.unschedulable = set()
        cluster.start([down])
        cluster.until_ready()
    release.upgrade(3)
    assert release.check(3) == members

    step("all nodes stop, and start again")
    names = list(cluster.pods)
    cluster.stop(names, signal.SIGKILL)
    cluster.start(names)
    cluster.until_ready()
    assert release.check(3) == members

    step("a node loses its volume, and is replaced")
    cluster.stop(["keswick-1"])
    shutil.rmtree(f"{cluster.work}/claims/data-keswick-1")
    cluster.start(["keswick-1"])
    pod = cluster.pods["keswick-1"]
    wait_for("what to do", lambda: "kes cluster remove keswick-1" in pod.text("kes"))
    assert pod.probe("startupProbe") and pod.probe("livenessProbe") and not pod.probe("readinessProbe")
    release.shell(documented("Replace a lost volume")[0], KES_SERVER=SERVER, **release.admin_environment)
    cluster.until_ready()
    changed = release.check(3)
    assert {name for name in members if members[name] != changed[name]} == {"keswick-1"}
    members = changed

    step("3 nodes become 5")
    release.upgrade(5)
    grown = release.check(5)
    assert members.items() <= grown.items()

    step("5 nodes become 3, not while that would end the cluster")
    cluster.stop(["keswick-0", "keswick-1"])
    try:
        release.upgrade(3)
        raise AssertionError("two of three would be missing")
    except RuntimeError as refusal:
        print(str(refusal).strip())
    cluster.start(["keswick-0", "keswick-1"])
    cluster.until_ready()
    assert release.check(5) == grown
    release.upgrade(3)
    assert release.check(3) == members

    step("3 nodes become 5 with the old volumes")
    release.upgrade(5)
    again = release.check(5)
    assert {name for name in grown if grown[name] != again[name]} == {"keswick-3", "keswick-4"}

    step("5 nodes become 1, and 3 by a rollback to the installation")
    release.upgrade(1)
    release.check(1)
    release.apply_revision(first_revision)
    members = release.check(3)

    step("uninstall, and install again with the same volumes and Secrets")
    cluster.stop(list(cluster.pods))
    cluster.stateful_set = None
    release.install(3)
    assert release.check(3) == members
    cluster.stop(list(cluster.pods))

    step("the volumes of 2 of 3 nodes are lost, and the last one continues alone")
    for name in ("keswick-0", "keswick-1"):
        shutil.rmtree(f"{cluster.work}/claims/data-{name}")
    recover = yaml.safe_load(documented("When most volumes are lost", "yaml")[0])
    print(cluster.run_pod(recover))
    recover["spec"]["containers"][0]["args"].append("--alone")
    cluster.run_pod(recover)
    cluster.start(names)
    cluster.until_ready(["keswick-2"])
    for name in ("keswick-0", "keswick-1"):
        cluster.stop([name])
        cluster.start([name])
    release.upgrade(3)
    release.check(3)
    cluster.stop(list(cluster.pods))

    step("a new cluster with certificates of the documented init container, and scheduled snapshots")
    programs = {f"/usr/bin/{name}": shutil.which(name) for name in ("sh", "openssl", "cp")}
    settings = f"{cluster.work}/openssl.cnf"
    with open(settings, "w", encoding="utf-8") as file:
        file.write("[req]\ndistinguished_name = name\n[name]\n")
    cluster.add_image("alpine/openssl", {"/usr/lib/ssl/openssl.cnf": settings, **programs})
    release.shell(
        "openssl req -x509 -newkey ed25519 -nodes -subj /CN=my-ca -keyout ca.key -out ca.crt 2>/dev/null\n"
        "kubectl -n kms create secret tls my-ca --key ca.key --cert ca.crt"
    )
    release.admin_environment["KES_CA_FILE"] = f"{cluster.work}/admin/ca.crt"
    shutil.rmtree(f"{cluster.work}/claims")
    values = f"{cluster.work}/init.yaml"
    with open(values, "w", encoding="utf-8") as file:
        file.write(documented("Certificates", "yaml")[0])
        file.write("snapshots: { enabled: true }\n")
    release.install(1, "--values", values)
    wait_for("a snapshot on its own volume", lambda: glob.glob(f"{cluster.work}/claims/snapshots-*/*.snapshot"))
    release.create_key()
    release.upgrade(3, "--values", values)
    release.check(3)
    cluster.stop(list(cluster.pods))
    step("done")


if __name__ == "__main__":
    main()
