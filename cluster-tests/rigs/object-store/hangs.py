"""Name servers, mounts and services that can stop responding. Needs root and `machines.workspace`."""

import os
import re
import signal
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from machines import OWN_ADDRESS, Service, shell
from processes import wait_for

DOMAIN = "kes.test"
# Name of the machine of the admin and the object store.
OWN_NAME = f"services.{DOMAIN}"


class NameServer:
    """Resolves nodeN.DOMAIN to that machine, and every other name to the admin's machine."""

    def __init__(self, address: str) -> None:
        shell(f"ip address add {address}/24 dev lan")
        self.is_silent = False
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((address, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(512)
            if not self.is_silent:
                self.socket.sendto(response_to(query), client)


def response_to(query: bytes) -> bytes:
    """Returns an authoritative response (RFC 1035). Only a query for an IPv4 address gets a record."""
    name_end = query.index(0, 12) + 1
    question = query[12 : name_end + 4]
    is_ipv4 = query[name_end : name_end + 2] == b"\0\1"

    node = re.match(rb"\x05node(\d)", question)
    address = f"10.77.0.{int(node[1])}" if node else OWN_ADDRESS
    record = struct.pack("!HHHIH", 0xC00C, 1, 1, 60, 4) + socket.inet_aton(address)
    return query[:2] + struct.pack("!5H", 0x8580, 1, is_ipv4, 0, 0) + question + (record if is_ipv4 else b"")


def start_name_servers() -> list[NameServer]:
    """Starts two name servers, and makes them the only ones of this mount namespace."""
    addresses = ["10.77.0.53", "10.77.0.54"]
    Path("resolv.conf").write_text("".join(f"nameserver {address}\n" for address in addresses))
    Path("nsswitch.conf").write_text("hosts: files dns\n")
    shell("for file in resolv.conf nsswitch.conf; do mount --bind $file /etc/$file; done")
    return [NameServer(address) for address in addresses]


class Mount(Service):
    """The server of a FUSE mount. While it is stopped, every access waits, as on a hard NFS mount."""

    def mount(self) -> None:
        name = self.log.stem
        self.run(f"exec bindfs -f {name}-files {name}-empty")
        wait_for(f"the mount {name}", Path(f"{name}-empty").is_mount)
        # FUSE 2 mounts only on an empty folder.
        shell(f"mount --no-mtab --move {name}-empty {name}")

    def unmount(self) -> None:
        self.kill()
        shell(f"umount --no-mtab --lazy {self.log.stem}")

    def hang(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)


@contextmanager
def mounted(name: str) -> Iterator[Mount]:
    """Provides a new folder `name` on its own mount."""
    mount = Mount(name)
    shell(f"mkdir {name} {name}-files {name}-empty")
    mount.mount()
    try:
        yield mount
    finally:
        mount.unmount()


@contextmanager
def silent_service() -> Iterator[str]:
    """Provides the host and port of a server that never reads or responds. Fails if no client has connected."""
    with socket.create_server((OWN_ADDRESS, 0)) as listener:
        yield f"{OWN_NAME}:{listener.getsockname()[1]}"
        listener.settimeout(30)
        listener.accept()[0].close()
