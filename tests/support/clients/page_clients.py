"""HTTP clients that request a page continuously: `page_clients.py HOST PORT new|kept FILE`.

They either open a new connection per request, or reuse it for as long as the server allows. Requests are never retried, so one
without a response counts as failed. The counts are written to FILE every 0.1 s.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
import sys
from pathlib import Path

CLIENTS = 4
TIMEOUT_SECONDS = 10.0


class Clients:
    def __init__(self, address: str, port: int, *, kept: bool) -> None:
        self._place = (address, port)
        connection = "keep-alive" if kept else "close"
        self._request = f"GET / HTTP/1.1\r\nHost: test\r\nConnection: {connection}\r\n\r\n".encode()
        self.answered = 0
        self.connections = 0
        self.failed: list[str] = []

    async def run(self) -> None:
        """Send HTTP requests in an endless loop, as one client of the load test."""
        while True:
            try:
                async with asyncio.timeout(TIMEOUT_SECONDS):
                    reader, writer = await asyncio.open_connection(*self._place)
                self.connections += 1
                while await self._send_request(reader, writer):
                    pass
                writer.close()
            except (OSError, EOFError, TimeoutError) as error:
                self.failed.append(repr(error))
                await asyncio.sleep(0.01)

    async def _send_request(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        """Send one request, and return True if the connection can be reused."""
        async with asyncio.timeout(TIMEOUT_SECONDS):
            writer.write(self._request)
            head = await reader.readuntil(b"\r\n\r\n")
            await reader.readexactly(5)
        self.answered += 1
        return b"keep-alive" in head

    async def count(self, file: Path) -> None:
        """Write the current counts of successful and failed requests to `file` every 0.1 s."""
        draft = file.with_suffix(".new")
        while True:
            counts = {"answered": self.answered, "connections": self.connections, "failed": self.failed}
            draft.write_text(json.dumps(counts))
            os.replace(draft, file)
            await asyncio.sleep(0.1)


async def main(host: str, port: str, connections: str, file: str) -> None:
    clients = Clients(socket.gethostbyname(host), int(port), kept=connections == "kept")
    await asyncio.gather(clients.count(Path(file)), *(clients.run() for _ in range(CLIENTS)))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:5]))
