"""A fixed address in front of several nodes, as a load balancer is."""

import asyncio
import threading
from urllib.parse import urlsplit


class Forwarder:
    """A TCP proxy. It stays with one node until that refuses a connection, unless `round_robin` is set."""

    def __init__(self, urls: list[str], round_robin: bool = False) -> None:
        self.round_robin = round_robin
        self.nodes = [(urlsplit(url).hostname, urlsplit(url).port) for url in urls]
        self.loop = asyncio.new_event_loop()
        server = self.loop.run_until_complete(asyncio.start_server(self.serve, "127.0.0.1", 0))
        self.url = f"redis://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    async def connect(self):
        if self.round_robin:
            self.nodes.append(self.nodes.pop(0))
        for _ in self.nodes:
            try:
                return await asyncio.open_connection(*self.nodes[0])
            except OSError:
                self.nodes.append(self.nodes.pop(0))
        raise ConnectionRefusedError("no node listens")

    async def serve(self, reader, writer):
        """Copies both ways until one side closes, and then closes the other."""
        try:
            node_reader, node_writer = await self.connect()
        except OSError:
            writer.close()
            return
        ways = [asyncio.create_task(copy(reader, node_writer)), asyncio.create_task(copy(node_reader, writer))]
        await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
        for way in ways:
            way.cancel()
        writer.close()
        node_writer.close()


async def copy(reader, writer):
    try:
        while chunk := await reader.read(65536):
            writer.write(chunk)
            await writer.drain()
    except OSError:
        pass
