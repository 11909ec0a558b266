"""Three nodes on a LAN, each on a simulated machine with its own network namespace. Needs root."""

import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from control_group import MemoryGroup
from processes import TIMEOUT, Process, wait_for

# Address of the machine of the admin and the object store.
OWN_ADDRESS = "10.77.0.99"

AS_ADMIN = "[ ! -f kes-cluster/admin.env ] || . kes-cluster/admin.env; "


def attempt(script: str) -> subprocess.CompletedProcess[str]:
    """Runs a shell script as the admin, whether or not it succeeds."""
    return subprocess.run(["bash", "-ec", AS_ADMIN + script], input="", capture_output=True, text=True, timeout=2 * TIMEOUT)


def succeeds(script: str) -> bool:
    return attempt(script).returncode == 0


def shell(script: str) -> str:
    """Runs a shell script that must succeed as the admin, and returns its output."""
    done = attempt(script)
    if done.returncode:
        raise RuntimeError(f"{script}\n{done.stdout}{done.stderr}")
    return done.stdout


class Service(Process):
    """A program that `workspace` kills at its end."""

    created: list["Service"] = []

    def __init__(self, name: str) -> None:
        super().__init__(Path(f"{name}.log").absolute())
        self.created.append(self)

    def run(self, script: str) -> None:
        self.spawn(["bash", "-ec", script], **os.environ)

    @property
    def pid(self) -> int:
        assert self.child
        return self.child.pid


class Machine:
    def __init__(self, number: int, domain: str = "", memory: MemoryGroup | None = None, program: str = "kes") -> None:
        self.memory = memory
        self.program = program
        self.name = f"node{number}"
        self.address = f"10.77.0.{number}"
        self.mac = f"02:00:00:00:00:0{number}"
        self.url = f"https://{self.name}.{domain}:7373" if domain else f"https://{self.address}:7373"
        self.directory = Path("kes-cluster", self.name).absolute()
        self.node = Service(self.name)
        self.namespace = Service(f"{self.name}-network")

    @property
    def inside(self) -> str:
        """Prefix for a command that runs on this machine."""
        return f"nsenter --net --target {self.namespace.pid}"

    def boot(self) -> None:
        """Starts the node with a new network stack, which knows no connections."""
        self.plug_in()
        self.start()

    def plug_in(self) -> None:
        """Connects a new network namespace to the LAN."""
        self.namespace.run("exec unshare --net sleep infinity")
        wait_for("a namespace", lambda: os.readlink(f"/proc/{self.namespace.pid}/ns/net") != os.readlink("/proc/self/ns/net"))

        shell(f"""ip link add name {self.name} type veth peer name eth0 address {self.mac} netns {self.namespace.pid}
            ip link set {self.name} master lan up
            {self.inside} sh -ec 'ip link set lo up; ip address add {self.address}/24 dev eth0; ip link set eth0 up'""")

    def start(self, config: str = "config.yml") -> None:
        command = f"{self.inside} {self.program} server --config kes-cluster/{self.name}/{config}"
        self.node.run(self.memory.script(command) if self.memory else f"exec {command}")

    def restart(self, config: str = "config.yml") -> None:
        self.node.stop()
        self.start(config)

    def power_off(self) -> None:
        shell(f"ip link del {self.name}")
        self.node.kill()
        self.namespace.kill()

    def until_ready(self) -> None:
        wait_for(f"{self.name} to be ready", lambda: succeeds(f"kes status --check ready --server {self.url}"))

    def until_phase(self, phase: str) -> None:
        wait_for(f"{self.name} to be {phase}", lambda: f'"{phase}"' in attempt(f"kes status --json --server {self.url}").stdout)

    def decryptions(self) -> int:
        return (self.directory / "audit.jsonl").read_text().count("/v1/key/decrypt/")


class Cluster:
    def __init__(self, init: str | None = None, domain: str = "", machines: list[Machine] | None = None) -> None:
        """Starts a new cluster. The shell script `init` writes `kes-cluster` instead of a plain `kes init`."""
        self.machines = machines or [Machine(number, domain) for number in (1, 2, 3)]
        shell(init or "kes init --audit --hosts " + ",".join(machine.address for machine in self.machines))
        self.boot()

    def boot(self) -> None:
        """Starts the nodes that `kes init` has configured, with all their files in `kes-cluster`."""
        for machine in self.machines:
            config = machine.directory / "config.yml"
            config.write_text(re.sub("/(etc|var/log|var/lib|var/backups)/kes", str(machine.directory), config.read_text()))
            machine.boot()

        wait_for("the feature level", lambda: re.search(r"Level +[1-9]", attempt("kes cluster status --wait").stdout))

    def others(self, machine: Machine) -> list[Machine]:
        return [other for other in self.machines if other is not machine]

    def busiest(self) -> Machine:
        """Returns the machine that serves most of the next decryptions."""
        before = {machine: machine.decryptions() for machine in self.machines}
        wait_for("decryptions", lambda: sum(machine.decryptions() - count for machine, count in before.items()) >= 20)
        return max(self.machines, key=lambda machine: machine.decryptions() - before[machine])

    def make_leader(self, machine: Machine) -> None:
        script = f"kes cluster transfer-leadership {machine.name} || true; kes cluster status --wait | grep -E '{machine.name} +leader'"
        wait_for(f"{machine.name} to lead", lambda: succeeds(script))

    @contextmanager
    def cut_off(self, machine: Machine) -> Iterator[None]:
        """Separates a machine from the other nodes, but not from the clients."""
        for other in self.others(machine):
            shell(f"{machine.inside} ip route add blackhole {other.address}")
        yield
        for other in self.others(machine):
            shell(f"{machine.inside} ip route del blackhole {other.address}")

    @contextmanager
    def removed(self, machine: Machine) -> Iterator[None]:
        """Removes a member and lets it run, so that it responds with 503."""
        shell(f"kes cluster remove {machine.name}")
        machine.until_phase("removed")
        yield
        self.replace_disk(machine)
        self.join(machine)

    @contextmanager
    def killed(self, machine: Machine) -> Iterator[None]:
        machine.node.kill()
        yield
        machine.start()

    def replace_disk(self, machine: Machine) -> None:
        machine.node.stop()
        shell(f"rm -r kes-cluster/{machine.name}/data")
        machine.start()
        machine.until_phase("starting")

    def join(self, machine: Machine) -> None:
        shell(f"kes cluster join --server {self.others(machine)[0].url} {machine.name} {machine.address}:7374")


# An event begins when its context is entered, and is repaired when the context ends.
Event = Callable[[Cluster, Machine], AbstractContextManager[None]]


@contextmanager
def workspace(**programs: str) -> Iterator[None]:
    """Provides a temporary working directory, the LAN, and the `programs` as commands. Prints the logs after a failure."""
    if "KES_ISOLATED" not in os.environ or [name for _, name in socket.if_nameindex()] != ["lo"]:
        sys.exit("run this script through 'scripts/testing/isolate.sh --loopback'")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))

    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "bin").mkdir()
        for name, program in programs.items():
            Path(directory, "bin", name).symlink_to(Path(program).absolute())

        path = os.environ["PATH"]
        os.environ.clear()
        os.environ.update(HOME=directory, PATH=f"{directory}/bin:{path}")
        os.chdir(directory)
        shell(f"ip link add lan address 02:00:00:00:00:99 type bridge; ip address add {OWN_ADDRESS}/24 dev lan; ip link set lan up")

        try:
            yield
        except Exception:
            print(attempt("tail -n 12 -- *.log | cut -c 1-400").stdout)
            raise
        finally:
            for service in Service.created:
                service.kill()
