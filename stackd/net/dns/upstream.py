"""Forwarding of DNS queries to upstream resolvers, for names outside our networks.

Each query uses a new connected socket and a random ID, so an attacker must guess both port and ID to forge a response. A
resolver that times out is tried last for a while.
"""

from __future__ import annotations

import asyncio
import os
import socket
import time
from collections.abc import Callable, Sequence
from itertools import cycle, islice
from pathlib import Path

from stackd.net.dns.message import LONGEST_BYTES, Code, code_of, is_answer, is_truncated
from stackd.net.dns.sockets import PORT, socket_beside

Server = tuple[str, int]
"""A resolver's IP address and port."""

TRY_SECONDS = 1.5
PATIENCE_SECONDS = 4.5
"""Total timeout for a forwarded query. Clients typically retry after 5 seconds."""

_TRIES = 3
_AVOIDED_SECONDS = 30.0


class Upstream:
    """A client for upstream resolvers in order of preference. `servers` is called for each query.

    If `namespace_socket` is given, queries are sent from its network namespace, which is slightly slower.
    """

    def __init__(self, servers: Callable[[], Sequence[Server]], *, beside: socket.socket | None = None) -> None:
        self._servers = servers
        self._beside = beside
        self._avoided: dict[Server, float] = {}

    async def ask(self, question: bytes, *, stream: bool = False) -> bytes | None:
        """Forward a query and return the response, or None on timeout. The response may be truncated unless `stream` is set."""
        refusal = None
        useless: set[Server] = set()
        try:
            async with asyncio.timeout(PATIENCE_SECONDS):
                for server in self._order():
                    if server in useless:
                        continue
                    try:
                        answer = await self._try(server, os.urandom(2) + question[2:], stream=stream)
                    except TimeoutError:
                        self._avoided[server] = time.monotonic() + _AVOIDED_SECONDS
                        continue
                    except (OSError, EOFError):
                        useless.add(server)
                        continue
                    answer = question[:2] + answer[2:]
                    if code_of(answer) not in (Code.SERVFAIL, Code.REFUSED):
                        return answer
                    refusal = answer
                    useless.add(server)
        except TimeoutError:
            pass
        return refusal

    def _order(self) -> list[Server]:
        """Return the order in which to try the resolvers. They may repeat, because a timeout can mean a lost packet."""
        now = time.monotonic()
        self._avoided = {server: until for server, until in self._avoided.items() if until > now}
        servers = sorted(self._servers(), key=self._avoided.__contains__)
        return list(islice(cycle(servers), max(_TRIES, len(servers))))

    async def _try(self, server: Server, question: bytes, *, stream: bool) -> bytes:
        async with asyncio.timeout(TRY_SECONDS):
            answer = await self._ask_datagram(server, question)
            return await self._ask_stream(server, question) if stream and is_truncated(answer) else answer

    async def _ask_datagram(self, server: Server, question: bytes) -> bytes:
        loop = asyncio.get_running_loop()
        with await self._connected(server, socket.SOCK_DGRAM) as client:
            client.send(question)
            while not is_answer(answer := await loop.sock_recv(client, LONGEST_BYTES), question):
                pass
            return answer

    async def _ask_stream(self, server: Server, question: bytes) -> bytes:
        client = await self._connected(server, socket.SOCK_STREAM)
        reader, writer = await asyncio.open_connection(sock=client)
        try:
            writer.write(len(question).to_bytes(2, "big") + question)
            answer = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
        finally:
            writer.close()
        if not is_answer(answer, question):
            raise ConnectionError("the DNS response does not match the query")
        return answer

    async def _connected(self, server: Server, kind: socket.SocketKind) -> socket.socket:
        family, _, _, _, address = socket.getaddrinfo(*server, type=kind, flags=socket.AI_NUMERICHOST)[0]
        if self._beside is not None:
            client = await asyncio.to_thread(socket_beside, self._beside, family, kind)
        else:
            client = socket.socket(family, kind)
        try:
            client.setblocking(False)
            await asyncio.get_running_loop().sock_connect(client, address)
        except BaseException:
            client.close()
            raise
        return client


class HostResolvers:
    """Returns the current resolvers from a resolv.conf file, rereading it when it changes."""

    def __init__(self, path: Path = Path("/etc/resolv.conf")) -> None:
        self._path = path
        self._seen: tuple[int, int] | None = None
        self._servers: tuple[Server, ...] = ()

    def __call__(self) -> tuple[Server, ...]:
        try:
            status = self._path.stat()
            if self._seen != (status.st_mtime_ns, status.st_ino):
                self._servers = tuple((address, PORT) for address in nameservers(self._path.read_text(errors="replace")))
                self._seen = (status.st_mtime_ns, status.st_ino)
        except OSError:
            pass  # the file is being replaced
        return self._servers


def nameservers(text: str) -> list[str]:
    """Return the IP addresses of the `nameserver` lines in a resolv.conf."""
    lines = (line.split() for line in text.splitlines())
    return [words[1] for words in lines if len(words) > 1 and words[0] == "nameserver" and _is_address(words[1])]


def _is_address(text: str) -> bool:
    try:
        socket.getaddrinfo(text, None, flags=socket.AI_NUMERICHOST)
    except OSError:
        return False
    return True
