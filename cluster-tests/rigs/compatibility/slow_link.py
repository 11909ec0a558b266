"""Relays TCP connections as slowly as the default settings must tolerate."""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Callable

DELAY_SECONDS = 0.15
BYTES_PER_SECOND = 625_000


def in_background(work: Callable[[], None]) -> None:
    def run() -> None:
        # A connection ends when a node is killed.
        with contextlib.suppress(OSError):
            work()

    threading.Thread(target=run, daemon=True).start()


def relay(source: socket.socket, target: socket.socket) -> None:
    """Forwards one direction of a connection."""
    in_flight: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

    def receive() -> None:
        try:
            while data := source.recv(4096):
                in_flight.put((time.monotonic() + DELAY_SECONDS, data))
                time.sleep(len(data) / BYTES_PER_SECOND)
        finally:
            in_flight.put((time.monotonic() + DELAY_SECONDS, b""))

    def deliver() -> None:
        while True:
            due, data = in_flight.get()
            time.sleep(max(0, due - time.monotonic()))
            if not data:
                return target.shutdown(socket.SHUT_RDWR)
            target.sendall(data)

    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    in_background(receive)
    in_background(deliver)


def slow_link_to(port: int) -> int:
    """Returns a port from which a round trip to `port` takes 300 ms, with 5 Mbit/s for each connection."""
    listener = socket.create_server(("127.0.0.1", 0))

    def accept() -> None:
        while True:
            near, _ = listener.accept()
            try:
                far = socket.create_connection(("127.0.0.1", port))
            except OSError:
                near.close()
                continue
            relay(near, far)
            relay(far, near)

    in_background(accept)
    return int(listener.getsockname()[1])
