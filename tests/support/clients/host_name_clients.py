"""HTTP load generator for an ingress host name. It never retries a request, and prints its results as one JSON object.

    host_name_clients.py ADDRESS:PORT HOST REQUESTS CONNECTIONS new|kept

Half of the requests are POSTs, which a proxy must not retry. With `new`, each request uses its own connection. If REQUESTS is
0, the clients run until standard input ends.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections import Counter


class Clients:
    def __init__(self, place: str, host: str, requests: int, *, kept: bool) -> None:
        self._address, _, port = place.rpartition(":")
        self._port = int(port)
        self._left = requests or sys.maxsize
        self._kept = kept
        head = f"/ HTTP/1.1\r\nHost: {host}\r\n{'' if kept else 'Connection: close' + chr(13) + chr(10)}"
        self._requests = (f"GET {head}\r\n".encode(), f"POST {head}Content-Length: 2\r\n\r\nhi".encode())
        self.answered = 0
        self.failed: Counter[str] = Counter()

    def end(self) -> None:
        self._left = 0

    async def run(self) -> None:
        """Send requests over one connection at a time, until none are left."""
        writer: asyncio.StreamWriter | None = None
        while self._left > 0:
            self._left -= 1
            kind = self._left % 2
            try:
                if writer is None:
                    reader, writer = await asyncio.open_connection(self._address, self._port)
                writer.write(self._requests[kind])
                head = (await reader.readuntil(b"\r\n\r\n")).lower()
                length = head.partition(b"content-length:")[2].partition(b"\r\n")[0]
                await reader.readexactly(int(length or 0))
                if b" 200 " in head[:20]:
                    self.answered += 1
                else:
                    self.failed[f"{('GET', 'POST')[kind]} {head[9:12].decode()}"] += 1
                if self._kept and b"\r\nconnection: close" not in head:
                    continue
            except (OSError, asyncio.IncompleteReadError) as error:
                self.failed[f"{('GET', 'POST')[kind]} {type(error).__name__}"] += 1
            if writer is not None:
                writer.close()
                writer = None


async def main(place: str, host: str, requests: str, connections: str, way: str) -> None:
    clients = Clients(place, host, int(requests), kept=way == "kept")
    began = time.perf_counter()
    if not int(requests):
        asyncio.get_running_loop().add_reader(sys.stdin, clients.end)
    await asyncio.gather(*(clients.run() for _ in range(int(connections))))
    seconds = time.perf_counter() - began
    failed = sum(clients.failed.values())
    print(json.dumps({"answered": clients.answered, "failed": failed, "faults": clients.failed, "seconds": round(seconds, 3)}))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
