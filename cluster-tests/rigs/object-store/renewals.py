#!/usr/bin/env python3
"""Lets each kind of certificate expire, and renews it as the manual says. Also moves to P-256, and replaces a lost `kes-cluster`.

Run it as root, through `scripts/testing/isolate.sh --loopback`.
"""

import argparse
import re
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from machines import Cluster, Machine, Service, attempt, shell, succeeds, workspace
from manual_pages import commands
from processes import repeat, wait_for
from store import AT_SIDECAR, GRANT, Load, Store, request

CERTIFICATES = "operate/certificates.md"
ADDRESSES = "10.77.0.1,10.77.0.2,10.77.0.3"
# Directories of the last release whose authorities and sidecars have Ed25519 keys.
ED25519_DIRECTORIES = Path(__file__).resolve().parents[1] / "compatibility/releases/0.8.0/directories.tar.xz"
UNPACK = f"""mkdir stored; tar -x --no-same-owner -f {ED25519_DIRECTORIES} -C stored; mv stored/hosts-cluster kes-cluster
    openssl x509 -checkend 86400 -in kes-cluster/node1/server.crt || {{ echo '{ED25519_DIRECTORIES} has expired' >&2; exit 1; }}"""

# Each host has its own /etc and /var. As with the real ssh, a shell runs the arguments.
COMMANDS = {
    "ssh": """exec unshare --mount bash -ec 'for folder in etc var; do mount --bind ~/"hosts/$0/$folder" "/$folder"; done
        exec bash -c "$*"' "$@" """,
    "sudo": 'exec "$@"',
    "systemctl": '[ "$*" = "reload kes" ] && kill -HUP "$(cat /var/pid)"',
}
P256 = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


def years_ago(years: int) -> str:
    """Returns the prefix for a command whose clock is behind, or ahead if `years` is negative."""
    return f"FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 faketime -f {-years:+}y"


def presented(address: str, part: str = "") -> str:
    """Returns the certificate of a server, or a `part` of it as `openssl x509` names it."""
    return attempt(f"openssl s_client -connect {address} 2>/dev/null | openssl x509 {part}").stdout


def until_printed(text: str, script: str) -> None:
    output = repeat(lambda: attempt(f"exec 2>&1; {script}").stdout, lambda output: text in output)
    assert text in output, f"'{script}' does not print {text}: {output}"


class Host(Machine):
    """A machine whose node has its files in /etc/kes, as after the installation of the package."""

    def install(self) -> None:
        shell(f"""mkdir -p hosts/{self.address}/{{etc,var/lib,var/log,var/backups}}/kes
            install -m 0600 kes-cluster/{self.name}/* hosts/{self.address}/etc/kes""")

    def start(self, config: str = "config.yml") -> None:
        self.node.run(f"exec {self.inside} ssh {self.address} 'echo $$ >/var/pid; exec kes server --config /etc/kes/{config}'")

    def until_installed(self) -> None:
        """Waits until the node presents the certificate that `kes-cluster` has for it."""
        certificate = shell(f"openssl x509 -in kes-cluster/{self.name}/server.crt")
        wait_for(f"the certificate of {self.name}", lambda: presented(f"{self.address}:7373") == certificate)


class Site(Cluster):
    """Three hosts, and a MinIO whose sidecar has its own copy of `minio-access`."""

    def __init__(self, *, has_ed25519: bool = False) -> None:
        for name, script in COMMANDS.items():
            Path("bin", name).write_text(f"#!/bin/bash\n{script}\n")
            Path("bin", name).chmod(0o755)
        self.hosts = [Host(number) for number in (1, 2, 3)]
        super().__init__(UNPACK if has_ed25519 else f"kes init --audit --hosts {ADDRESSES}", machines=[*self.hosts])

        self.access = Path("hosts/minio1.example.org/etc/kes-access/minio").absolute()
        shell(f"""kes cluster save-id; mkdir -p {self.access} hosts/minio1.example.org/var
            {GRANT} --sidecar --service-dir {self.access}""")
        if has_ed25519:
            shell("cp stored/minio-access/sidecar.key stored/minio-access/sidecar.crt minio-access")
        self.deploy()
        self.install_access()
        self.sidecar = Service("sidecar")
        self.restart_sidecar()

        Path("settings").write_text(f"set -a; . {self.access}/service.env")
        self.store = Store(settings="settings")
        self.store.check()

    def boot(self) -> None:
        for host in self.hosts:
            host.install()
            host.boot()
        wait_for("the feature level", lambda: re.search(r"Level +[1-9]", attempt("kes cluster status --wait").stdout))

    def deploy(self) -> None:
        for host in self.hosts:
            host.install()
            host.until_installed()

    def install_access(self) -> None:
        shell(f"install -m 0600 minio-access/* {self.access}")

    def update_sidecar(self) -> None:
        """Follows "Change the nodes", which is how the sidecar gets `servers.crt`."""
        shell("kes access grant minio")
        self.install_access()
        assert self.sidecar.child
        self.sidecar.child.send_signal(signal.SIGHUP)

    def restart_sidecar(self) -> None:
        self.sidecar.stop()
        self.sidecar.run(f"exec kes sidecar {self.access}")
        wait_for("the sidecar's port", lambda: presented("127.0.0.1:7370"))

    def until_readable(self) -> None:
        """Waits until MinIO reads again after an outage, and checks all objects."""
        path = next(iter(self.store.objects))
        wait_for("MinIO to read", lambda: succeeds(f"mc cat admin9001{path}"))
        self.store.check()

    def assert_unreadable(self) -> None:
        try:
            request("GET", next(iter(self.store.objects)))
        except OSError:
            return
        raise AssertionError("MinIO reads in spite of an expired certificate")

    def age(self, years: int) -> None:
        """Gives everyone the certificates of a `kes init` from `years` ago, and ends all connections."""
        shell(f"""{years_ago(years)} kes init aged --hosts {ADDRESSES}
            cd aged; cp --parents authority.key servers.crt node?/server.* ../kes-cluster
            cp servers.crt ../minio-access""")
        self.install_access()
        for host in self.hosts:
            host.install()
            host.restart()
            host.until_installed()
        until_printed("healthy", "kes cluster status --insecure")

    def authority_steps(self) -> list[Callable[[], object]]:
        """Returns the steps of "Replace the authority"."""
        create, switch, drop = (partial(shell, commands(CERTIFICATES, "Replace the authority", number)) for number in (1, 2, 3))
        return [create, self.update_sidecar, switch, self.deploy, drop, self.update_sidecar]

    @contextmanager
    def under_load(self) -> Iterator[None]:
        load = Load()
        yield
        load.until_more_requests(20)
        print(summary := load.finish())
        assert not load.errors, summary

    def assert_key_type(self, name: str) -> None:
        for host in self.hosts:
            assert f"Public Key Algorithm: {name}" in presented(f"{host.address}:7373", "-text"), f"{host.name} has no {name}"


def move() -> None:
    """The directory of a release is renewed without a change at clients, and then moves to P-256."""
    site = Site(has_ed25519=True)
    with site.under_load():
        shell(commands("guide/run.md", "Renew certificates", 1))
        site.deploy()
    site.assert_key_type("ED25519")
    site.restart_sidecar()
    site.store.check()

    with site.under_load():
        for step in site.authority_steps():
            step()
    site.assert_key_type("id-ecPublicKey")
    site.restart_sidecar()
    site.store.check()


def successor_steps() -> list[Callable[[], object]]:
    """Removes the admin's files, and returns the first four steps of "A lost kes-cluster"."""
    shell("rm -r kes-cluster minio-access")
    blocks = [commands("repair/recovery.md", "A lost `kes-cluster`", number) for number in (1, 2, 3, 4)]
    blocks[1] = blocks[0].splitlines()[0] + "\n" + blocks[1]
    scripts = [re.sub(r"node(\d)\.example\.org", r"10.77.0.\1", block) for block in blocks]
    return [partial(shell, f"umask 077; set -o pipefail; {script}") for script in scripts]


def successor() -> None:
    """No request fails, although the sidecar restarts after each step."""
    site = Site()
    for step in successor_steps() + site.authority_steps():
        with site.under_load():
            step()
        site.restart_sidecar()
        site.store.check()

    assert "kes-cluster" not in attempt("kes diagnose").stdout
    shell(f"grep -q 10.77.0.3 kes-cluster/inventory.yml; {AT_SIDECAR}/v1/ready")


def late_successor() -> None:
    """The successor arrives after the nodes' certificates have expired."""
    site = Site()
    site.age(11)
    site.assert_unreadable()

    create, copy_nodes, save_id, copy_access = successor_steps()
    for step in [create, copy_nodes, copy_access]:
        step()
    replace_expired_authority(site)
    save_id()
    site.until_readable()


def replace_expired_authority(site: Site) -> None:
    """Follows "Replace the authority", with step 2 after step 3."""
    create, distribute, switch, deploy, *rest = site.authority_steps()
    for step in [create, switch, deploy, distribute, *rest]:
        step()


def node() -> None:
    site = Site()
    site.age(11)
    site.assert_unreadable()

    until_printed("'What expires'", "kes diagnose")
    shell(commands("guide/run.md", "Renew certificates", 1))
    site.deploy()
    site.until_readable()


def authority() -> None:
    site = Site()
    site.age(31)
    site.assert_unreadable()

    until_printed("'kes cert renew --new-authority'", "kes cert renew")
    replace_expired_authority(site)
    site.until_readable()


def sidecar() -> None:
    site = Site(has_ed25519=True)
    shell(f"cd minio-access; {years_ago(11)} kes identity new --force --key sidecar.key --cert sidecar.crt --ip 127.0.0.1 --expiry 3650d")
    site.install_access()
    site.restart_sidecar()
    site.assert_unreadable()

    for command in (f"kes diagnose --sidecar {site.access}", "kes access grant minio"):
        until_printed("'Replace the certificate'", command)
    shell(commands("deploy/sidecar.md", "Replace the certificate").replace("store", "minio"))
    site.install_access()
    site.restart_sidecar()
    assert site.store.restart()
    site.store.check()
    assert "9999" in presented("127.0.0.1:7370", "-noout -enddate")


def clocks() -> None:
    """Authorities that a wrong clock has dated lock nobody out, and stay with nobody."""
    site = Site()
    with site.under_load():
        shell(f"{years_ago(-1)} kes cert renew --new-authority")
        until_printed("is not valid before", f"{years_ago(-1)} kes cert renew --switch")
        shell(f"kes cert renew --cancel; {years_ago(1)} kes cert renew --new-authority")
        for step in site.authority_steps()[1:4]:
            step()
        shell("kes cert renew --drop-old")
        site.update_sidecar()
    site.restart_sidecar()
    site.store.check()

    site.age(-2)
    replace_expired_authority(site)
    site.until_readable()
    shell("cmp kes-cluster/servers.crt minio-access/servers.crt")


def create_ca() -> None:
    shell(f"{years_ago(5)} openssl req -x509 {P256} -days 9000 -subj /CN=ca -keyout ca.key -out ca.crt")


def own_ca() -> None:
    def issue(clock: str) -> None:
        for host in site.hosts:
            shell(f"""{clock} openssl req -x509 {P256} -days 365 -subj /CN={host.name} -CA ca.crt -CAkey ca.key \
                -addext subjectAltName=IP:{host.address} -addext basicConstraints=critical,CA:FALSE \
                -keyout kes-cluster/{host.name}/server.key -out kes-cluster/{host.name}/server.crt""")
            host.install()

    site = Site()
    create_ca()
    shell("cat ca.crt >>kes-cluster/servers.crt")
    site.update_sidecar()
    issue(years_ago(2))
    for host in site.hosts:
        host.restart()
        host.until_installed()
    site.assert_unreadable()

    until_printed("'What expires'", "kes diagnose")
    issue("")
    site.until_readable()


class SingleServer(Service):
    """The server of "Files" in deploy/keystores.md, with a key and its ciphertext."""

    CLIENT = "export KES_SERVER=https://127.0.0.1:7373 KES_CA_FILE=trusted.crt; "
    ADMIN = CLIENT + "export KES_API_KEY=$(cat admin.apikey); "
    DECRYPT = 'kes key decrypt my-key "$(jq -r .ciphertext data-key)"'

    def __init__(self) -> None:
        super().__init__("server")
        self.run(commands("deploy/keystores.md", "Files").replace("kes server", "cp server.crt trusted.crt; exec kes server"))
        wait_for("the server", lambda: succeeds(self.ADMIN + "kes key create my-key; kes key dek my-key >data-key"))

    def restart(self) -> None:
        self.stop()
        self.run("exec kes server --config config.yml")


def self_signed() -> None:
    server = SingleServer()
    shell(f"{years_ago(11)} kes identity new --force --key server.key --cert server.crt --ip 127.0.0.1; cp server.crt trusted.crt")
    server.restart()

    until_printed("has expired", server.ADMIN + server.DECRYPT)
    until_printed("'What expires'", server.ADMIN + "kes diagnose")
    shell(commands(CERTIFICATES, "A self-signed certificate"))
    shell("cat new.crt >>trusted.crt; mv new.key server.key; mv new.crt server.crt")
    until_printed('"plaintext"', server.ADMIN + server.DECRYPT)


def client() -> None:
    server = SingleServer()
    create_ca()
    sign = "openssl req -x509 -days 365 -CA ca.crt -CAkey ca.key -addext basicConstraints=critical,CA:FALSE -out client.crt"
    shell(f"""{years_ago(2)} {sign} {P256} -subj /CN=my-app -keyout client.key
        sed -i "s/  identity: .*/  identity: $(kes identity of client.crt)/; s/^tls:/&\\n  auth: on\\n  ca: ca.crt/" config.yml""")
    server.restart()

    decrypt = server.CLIENT + "KES_CLIENT_KEY=client.key KES_CLIENT_CERT=client.crt " + server.DECRYPT
    until_printed("expired", decrypt)
    shell(commands(CERTIFICATES, "A client's certificate") + f"{sign} -in client.csr")
    assert '"plaintext"' in shell(decrypt)


def token() -> None:
    server = SingleServer()
    shell("echo 'transit: {enabled: true}' >>config.yml")
    server.restart()
    until_printed('"plaintext"', server.ADMIN + server.DECRYPT)

    def call(file: str, path: str, body: str) -> str:
        return f"""curl -sS --cacert trusted.crt -H "X-Vault-Token: $(cat {file})" -d '{body}' https://127.0.0.1:7373/v1/{path}"""

    def create(ttl: str) -> None:
        shell(call("admin.apikey", "auth/token/create", f'{{"ttl": "{ttl}"}}') + " | jq -er .auth.client_token >token")

    ciphertext = shell(call("admin.apikey", "transit/encrypt/my-key", '{"plaintext": "aGk="}') + " | jq -c '.data | {ciphertext}'")
    decrypt = call("token", "transit/decrypt/my-key", ciphertext)
    create("1s")
    until_printed("permission denied", decrypt)
    create("1h")
    assert "aGk=" in shell(decrypt)


EVENTS = {
    event.__name__.replace("_", "-"): event
    for event in (move, successor, late_successor, node, authority, sidecar, clocks, own_ca, self_signed, client, token)
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ("kes", "minio", "mc"):
        parser.add_argument(program)
    parser.add_argument("event", choices=EVENTS)
    options = parser.parse_args()

    with workspace(kes=options.kes, minio=options.minio, mc=options.mc):
        EVENTS[options.event]()
    print(f"{options.event}: passed")


if __name__ == "__main__":
    main()
