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

from stackd.net.dns.message import MAX_MESSAGE_BYTES, ResponseCode, code_of, is_response, is_truncated
from stackd.net.dns.sockets import PORT, socket_in_same_namespace

ResolverAddress = tuple[str, int]
"""A resolver's IP address and port."""

TRY_SECONDS = 1.5
TOTAL_TIMEOUT_SECONDS = 4.5
"""Total timeout for a forwarded query. Clients typically retry after 5 seconds."""

_TRIES = 3
_AVOIDED_SECONDS = 30.0


class UpstreamClient:
    """A client that forwards DNS queries to external resolvers. `servers` returns them in order of preference, and is called
    for each query.

    If the socket `beside` is given, queries are sent from its network namespace, which is slightly slower.
    """

    def __init__(self, servers: Callable[[], Sequence[ResolverAddress]], *, beside: socket.socket | None = None) -> None:
        self._servers = servers
        self._namespace_socket = beside
        self._avoided: dict[ResolverAddress, float] = {}

    async def query(self, question: bytes, *, stream: bool = False) -> bytes | None:
        """Forward a DNS query to the external resolvers and return the response, or None if none of them responds in time. The
        response may be truncated unless `stream` allows a retry over TCP.
        """
        refusal = None
        failed: set[ResolverAddress] = set()
        try:
            async with asyncio.timeout(TOTAL_TIMEOUT_SECONDS):
                for server in self._order():
                    if server in failed:
                        continue
                    try:
                        response = await self._try(server, os.urandom(2) + question[2:], stream=stream)
                    except TimeoutError:
                        self._avoided[server] = time.monotonic() + _AVOIDED_SECONDS
                        continue
                    except OSError, EOFError:
                        failed.add(server)
                        continue
                    response = question[:2] + response[2:]
                    if code_of(response) not in (ResponseCode.SERVFAIL, ResponseCode.REFUSED):
                        return response
                    refusal = response
                    failed.add(server)
        except TimeoutError:
            pass
        return refusal

    def _order(self) -> list[ResolverAddress]:
        """Return the order in which to try the resolvers. They may repeat, because a timeout can mean a lost packet."""
        now = time.monotonic()
        self._avoided = {server: until for server, until in self._avoided.items() if until > now}
        servers = sorted(self._servers(), key=self._avoided.__contains__)
        return list(islice(cycle(servers), max(_TRIES, len(servers))))

    async def _try(self, server: ResolverAddress, question: bytes, *, stream: bool) -> bytes:
        async with asyncio.timeout(TRY_SECONDS):
            response = await self._query_udp(server, question)
            return await self._query_tcp(server, question) if stream and is_truncated(response) else response

    async def _query_udp(self, server: ResolverAddress, question: bytes) -> bytes:
        loop = asyncio.get_running_loop()
        with await self._connect(server, socket.SOCK_DGRAM) as client:
            client.send(question)
            while not is_response(response := await loop.sock_recv(client, MAX_MESSAGE_BYTES), question):
                pass
            return response

    async def _query_tcp(self, server: ResolverAddress, question: bytes) -> bytes:
        client = await self._connect(server, socket.SOCK_STREAM)
        reader, writer = await asyncio.open_connection(sock=client)
        try:
            writer.write(len(question).to_bytes(2, "big") + question)
            response = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
        finally:
            writer.close()
        if not is_response(response, question):
            raise ConnectionError("the DNS response does not match the query")
        return response

    async def _connect(self, server: ResolverAddress, kind: socket.SocketKind) -> socket.socket:
        family, _, _, _, address = socket.getaddrinfo(*server, type=kind, flags=socket.AI_NUMERICHOST)[0]
        if self._namespace_socket is not None:
            client = await asyncio.to_thread(socket_in_same_namespace, self._namespace_socket, family, kind)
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
        self._servers: tuple[ResolverAddress, ...] = ()

    def __call__(self) -> tuple[ResolverAddress, ...]:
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
    return [fields[1] for fields in lines if len(fields) > 1 and fields[0] == "nameserver" and _is_address(fields[1])]


def _is_address(text: str) -> bool:
    try:
        socket.getaddrinfo(text, None, flags=socket.AI_NUMERICHOST)
    except OSError:
        return False
    return True
