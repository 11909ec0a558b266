#!/usr/bin/env python3
"""Relays TCP connections over a simulated link between two sites: link.py FROM:TO...

Each argument is a port to listen on and the port to connect to, both on loopback. A round trip takes 80 ms, and all
connections share 10 Mbit/s.
"""

import asyncio
import contextlib
import functools
import sys
import time

DELAY_SECONDS = 0.04
BYTES_PER_SECOND = 1_250_000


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

    async def relay(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await asyncio.sleep(2 * DELAY_SECONDS)
        try:
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            writer.close()
            return
        await asyncio.gather(self.forward(reader, far_writer), self.forward(far_reader, writer))


async def main(pairs: list[str]) -> None:
    link = Link()
    for pair in pairs:
        source, target = map(int, pair.split(":"))
        await asyncio.start_server(functools.partial(link.relay, target), "127.0.0.1", source)
    await asyncio.Event().wait()


asyncio.run(main(sys.argv[1:]))
