#!/usr/bin/env python3
"""Relays TCP connections over a simulated link between two sites."""

import argparse
import asyncio
import contextlib
import functools
import time

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--round-trip", type=int, default=80, help="in milliseconds")
parser.add_argument("--megabits", type=int, default=10, help="per second, for all connections together")
parser.add_argument("pairs", nargs="+", metavar="FROM:[HOST:]TO", help="a port to listen on, and the port to connect to, by default on loopback")
OPTIONS = parser.parse_args()
DELAY_SECONDS: float = OPTIONS.round_trip / 2000
BYTES_PER_SECOND: int = OPTIONS.megabits * 125_000


class Link:
    """Tracks until when the link is busy with the data that it has accepted."""

    def __init__(self) -> None:
        self.busy_until = 0.0

    def arrival_of(self, data: bytes) -> float:
        self.busy_until = max(self.busy_until, time.monotonic()) + len(data) / BYTES_PER_SECOND
        return self.busy_until + DELAY_SECONDS

    async def forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        in_flight: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(64)

        async def deliver() -> None:
            while (item := await in_flight.get())[1]:
                await asyncio.sleep(item[0] - time.monotonic())
                if not writer.is_closing():
                    writer.write(item[1])
            writer.close()

        delivery = asyncio.create_task(deliver())
        with contextlib.suppress(OSError):
            while data := await reader.read(16384):
                await in_flight.put((self.arrival_of(data), data))
        await in_flight.put((0, b""))
        await delivery

    async def relay(self, host: str, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(2 * DELAY_SECONDS)
        try:
            far_reader, far_writer = await asyncio.open_connection(host, port)
        except OSError:
            writer.close()
            return
        await asyncio.gather(self.forward(reader, far_writer), self.forward(far_reader, writer))


async def main(pairs: list[str]) -> None:
    link = Link()
    for pair in pairs:
        source, *host, target = pair.split(":")
        relay = functools.partial(link.relay, host[0] if host else "127.0.0.1", int(target))
        await asyncio.start_server(relay, "127.0.0.1", int(source))
    await asyncio.Event().wait()


asyncio.run(main(OPTIONS.pairs))
