#!/usr/bin/env python3
"""A loopback TCP proxy that delays each direction: delay-proxy.py MILLISECONDS PORT=TARGET...

It stands in for `tc netem`, which needs root and a kernel module. Bandwidth is not limited.
"""

import asyncio
import selectors
import sys
from collections import deque


class Side(asyncio.Protocol):
    """One end of a proxied connection. It forwards what it receives to `other`, after the delay."""

    other: "Side"

    def __init__(self, delay: float) -> None:
        self.delay = delay
        self.transport: asyncio.Transport | None = None
        # Chunks with the times at which they are due. An empty chunk closes the connection.
        self.queue: deque[tuple[float, bytes]] = deque()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        loop = asyncio.get_running_loop()
        self.queue.append((loop.time() + self.delay, data))
        if len(self.queue) == 1:
            self.forward()

    def connection_lost(self, exc: Exception | None) -> None:
        self.data_received(b"")

    def forward(self) -> None:
        loop, target = asyncio.get_running_loop(), self.other.transport
        if target is None:
            return
        while self.queue and self.queue[0][0] <= loop.time():
            _, data = self.queue.popleft()
            if target.is_closing():
                continue
            if data:
                target.write(data)
            else:
                target.close()
        if self.queue:
            loop.call_at(self.queue[0][0], self.forward)


class Accepted(Side):
    """The accepted end, which queues its input until the target is connected."""

    def __init__(self, delay: float, target: int) -> None:
        super().__init__(delay)
        self.target = target
        self.other = Side(delay)
        self.other.other = self

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        assert isinstance(transport, asyncio.Transport)
        self.connecting = asyncio.create_task(self.connect(transport))

    async def connect(self, transport: asyncio.Transport) -> None:
        loop = asyncio.get_running_loop()
        try:
            await loop.create_connection(lambda: self.other, "127.0.0.1", self.target)
        except OSError:
            transport.close()
        else:
            self.forward()


async def listen(delay: float, route: str) -> None:
    port, target = map(int, route.split("="))
    await asyncio.get_running_loop().create_server(
        lambda: Accepted(delay, target), "127.0.0.1", port
    )


def main() -> None:
    # `select` takes its timeout in microseconds, whereas `epoll` rounds up to milliseconds.
    loop = asyncio.SelectorEventLoop(selectors.SelectSelector())
    for route in sys.argv[2:]:
        loop.run_until_complete(listen(float(sys.argv[1]) / 1000, route))
    loop.run_forever()


if __name__ == "__main__":
    main()
