"""Four hosts of a distributed MinIO, each with its own network, files and sidecar. Needs root.

The hosts have no systemd. Their `systemctl` only records its arguments, and `Hosts.paste` then starts and stops the services.
Each has the units `minio` and `silo`, as their packages define them: both read /etc/default/minio, each has its own drop-in, and
starting one stops the other. Both run the same MinIO.
"""

import re
import shlex
import uuid
from functools import partial
from pathlib import Path

from contents import PASSWORD, Client, is_healthy
from machines import Machine, Service, shell
from processes import wait_for

SIDECAR_UNIT = "kes-sidecar@minio"
UNITS = ("minio", "silo")

# `ssh HOST` shows that host's folder as `host`, because the servers need the same paths in their variables.
COMMANDS = {
    "ssh": """exec unshare --mount bash -ec 'cd; mount --bind "hosts/$0" host; cd host; exec "$@"' "$@" """,
    "sudo": 'exec "$@"',
    "systemctl": 'echo "$@" >>requests',
}

# The contents of /etc/default/minio without a key server. With CI=1, MinIO accepts directories on the system disk. With only
# two processors, it would do in order what it does in parallel in production.
DEFAULTS = f"""CI=1 GOMAXPROCS=16 MINIO_UPDATE=off MINIO_BROWSER=off MINIO_CALLHOME_ENABLE=off
MINIO_ROOT_USER=admin MINIO_ROOT_PASSWORD={PASSWORD}
"""


class Host:
    def __init__(self, number: int) -> None:
        self.name = f"minio{number}.example.org"
        self.machine = Machine(4 + number)
        self.address = self.machine.address
        self.directory = Path("hosts", self.name)
        self.defaults = self.directory / "default-minio"
        self.unit = UNITS[0]
        self.minio = Service(f"minio{number}")
        self.sidecar = Service(f"sidecar{number}")

        self.directory.mkdir(parents=True)
        self.machine.plug_in()
        self.configure()

    @property
    def drop_in(self) -> Path:
        return self.directory / f"{self.unit}.override.conf"

    def configure(self, variables: str = "", drop_in: str = "") -> None:
        """Writes /etc/default/minio with these additional variables, and the drop-in of the current unit."""
        self.defaults.write_text(f"{DEFAULTS}{variables}\n")
        self.drop_in.write_text(drop_in)

    def environment(self) -> str:
        """Returns commands that set MinIO's variables. As in systemd, files override `Environment`, and must exist. The last file wins."""
        drop_in = self.drop_in.read_text() if self.drop_in.exists() else ""
        lines = re.findall(r"^Environment=(.*)", drop_in, re.MULTILINE)
        lines += [self.defaults.read_text()]
        lines += [f". {file}" for file in re.findall(r"^EnvironmentFile=(.*)", drop_in, re.MULTILINE)]
        return "\n".join(["set -a", *lines, ""])

    def command(self, script: str) -> str:
        """Returns a command that runs a shell script on this host."""
        return f"{self.machine.inside} ssh {self.name} bash -ec {shlex.quote(script)}"

    def start_minio(self) -> None:
        disks = "http://10.77.0.{5...8}:9000$PWD/disk"
        self.minio.run("exec " + self.command(f"{self.environment()}exec minio server --address :9000 {disks}"))

    def start_sidecar(self) -> None:
        self.sidecar.run("exec " + self.command("exec kes sidecar access"))

    def take_requests(self) -> list[str]:
        """Returns the arguments of each `systemctl` since the last call."""
        file = self.directory / "requests"
        requests = file.read_text().splitlines() if file.exists() else []
        file.unlink(missing_ok=True)
        return requests


class Hosts:
    def __init__(self) -> None:
        Path("host").mkdir()
        for name, script in COMMANDS.items():
            Path("bin", name).write_text(f"#!/bin/sh\n{script}\n")
            Path("bin", name).chmod(0o755)
        self.all = [Host(number) for number in (1, 2, 3, 4)]

    def configure(self, variables: str = "", drop_in: str = "") -> None:
        for host in self.all:
            host.configure(variables, drop_in)

    def paste(self, script: str) -> None:
        """Runs a script as the admin, and does what it has asked of `systemctl` on the hosts."""
        shell(script)
        enable = f"enable --now {SIDECAR_UNIT}"
        restarts = {f"restart {SIDECAR_UNIT} {unit}": unit for unit in UNITS}
        stop = f"stop {self.all[0].unit} {SIDECAR_UNIT}"
        request = ""
        for host in self.all:
            for request in host.take_requests():
                assert request in (stop, enable, *restarts), f"unexpected command: systemctl {request}"
                host.unit = restarts.get(request, host.unit)
                if request != enable:
                    host.minio.stop()
                    host.sidecar.stop()
                if request != stop and not host.sidecar.is_running():
                    host.start_sidecar()

        if request != stop:
            self.until_serving()

    def paste_on_each(self, script: str) -> None:
        """Runs a script on each host, beside a copy of `minio-access`."""
        for host in self.all:
            self.paste(f"cp -r minio-access {host.directory}; {host.command(script)}; rm -r {host.directory}/minio-access")

    def until_serving(self) -> None:
        """Starts each MinIO that doesn't run, as `Restart=always` does, until all servers have reached all disks."""

        def is_serving() -> bool:
            for host in self.all:
                if not host.minio.is_running():
                    host.start_minio()
            return all(is_healthy(host.address, "cluster") for host in self.all)

        wait_for("MinIO to start", is_serving, seconds=300)
        for host in self.all:
            wait_for(f"{host.name} to reach all disks", partial(self.writes_all_disks, host))

    def writes_all_disks(self, host: Host) -> bool:
        """Returns whether an upload to a server reaches all disks. Its health check passes some seconds earlier."""
        client, name = Client(host.address), f"probes/{uuid.uuid4().hex}"
        client.send("PUT", "probes")
        return client.send("PUT", name).status == 200 and all((other.directory / "disk" / name).exists() for other in self.all)
