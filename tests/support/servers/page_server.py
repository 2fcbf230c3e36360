"""Web server for rolling update tests: `page_server.py PORT abrupt|graceful`.

Each response takes 5 ms, so some requests are always in flight. On SIGTERM, an abrupt server exits immediately, and a graceful
server closes each connection after its next response.
"""

from __future__ import annotations

import asyncio
import signal
import sys

RESPONSE_DELAY_SECONDS = 0.005
SHUTDOWN_TIMEOUT_SECONDS = 5.0
"""Time that a graceful shutdown waits for idle clients."""


class Server:
    def __init__(self) -> None:
        self._stopping = asyncio.Event()
        self._clients: set[asyncio.Task[None]] = set()

    async def run(self, port: int, *, graceful: bool) -> None:
        if graceful:
            asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self._stopping.set)
        listener = await asyncio.start_server(self._serve, "", port, backlog=1024)
        await self._stopping.wait()
        listener.close()
        if self._clients:
            await asyncio.wait(self._clients, timeout=SHUTDOWN_TIMEOUT_SECONDS)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        client = asyncio.current_task()
        assert client is not None
        self._clients.add(client)
        try:
            while (request := await reader.readuntil(b"\r\n\r\n")) and await self._respond(request, writer):
                pass
        except (asyncio.IncompleteReadError, OSError):
            pass  # the client disconnected
        finally:
            self._clients.discard(client)
            writer.close()

    async def _respond(self, request: bytes, writer: asyncio.StreamWriter) -> bool:
        """Send one response. Return True if the connection stays open."""
        await asyncio.sleep(RESPONSE_DELAY_SECONDS)
        stays = b"keep-alive" in request and not self._stopping.is_set()
        connection = b"keep-alive" if stays else b"close"
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nConnection: " + connection + b"\r\n\r\nhello")
        await writer.drain()
        return stays


if __name__ == "__main__":
    asyncio.run(Server().run(int(sys.argv[1]), graceful=sys.argv[2] == "graceful"))
