"""Standby DNS server that answers a task's queries while the stackd daemon is down. It serves the names that the daemon last
saved to disk and forwards other queries.

It runs in the small process that supervises each task, so it avoids imports that cost memory. It omits what a task can briefly
do without: reverse lookups, TCP and many concurrent queries.
"""

from __future__ import annotations

import os
import socket

from stackd.net.dns.precedence import best_claim, parse_claim

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

_QUERY_BYTES, _RESPONSE_BYTES = 4096, 65535
_HEADER_BYTES = 12
_A = 1
_RESPONSE, _FAILURES = 0x80, (2, 5)
_MAX_PENDING = 64
_TTL_SECONDS = 1


class FallbackDnsServer:
    """A minimal DNS server that answers one task's queries on the socket `listener` while the stackd daemon is down.

    `names` is a file with the task's stack (after a dot) and the paths of the files that hold its networks' DNS records.
    Queries for other names are sent from the socket `upstream` to `resolvers`, by default the host's. Without `upstream` they
    fail.
    """

    def __init__(self, listener: socket.socket, names: str, upstream: socket.socket | None, resolvers: Sequence[str]) -> None:
        self._listener = listener
        self._names = names
        self._upstream = upstream
        self._resolvers = resolvers
        self._pending: dict[bytes, tuple[bytes, Any]] = {}

    def handle_query(self) -> None:
        """Respond to a task's next DNS query or forward it. Never raises, because this runs in the process that supervises the
        task, and the task would die with it.
        """
        try:
            query, client = self._listener.recvfrom(_QUERY_BYTES)
            self._respond(query, client)
        except (OSError, IndexError, ValueError):
            pass  # a malformed query or a corrupt file

    def _respond(self, query: bytes, client: Any) -> None:
        name, kind, end = _parse_query(query)
        addresses = self._find(name)
        if addresses is not None:
            self._send(_build_response(query, end, addresses if kind == _A else []), client)
        elif self._upstream is None:
            self._send(_build_response(query, end, [], failure=2), client)
        else:
            self._forward(self._upstream, query, client)

    def handle_response(self) -> None:
        """Relay the next response from an upstream resolver to the client that sent the query."""
        assert self._upstream is not None
        try:
            response, (resolver, *_) = self._upstream.recvfrom(_RESPONSE_BYTES)
        except OSError:
            return
        if len(response) < _HEADER_BYTES or response[3] & 0xF in _FAILURES or resolver not in self._servers(self._upstream):
            return  # another resolver may still succeed
        pending = self._pending.pop(response[:2], None)
        if pending is not None:
            id, client = pending
            self._send(id + response[2:], client)

    def _forward(self, upstream: socket.socket, query: bytes, client: Any) -> None:
        """Forward a DNS query to all upstream resolvers at once. The client gets the first successful response."""
        id = os.urandom(2)
        if len(self._pending) >= _MAX_PENDING:
            del self._pending[next(iter(self._pending))]
        self._pending[id] = (query[:2], client)
        for server in self._servers(upstream):
            try:
                upstream.sendto(id + query[2:], (server, 53))
            except OSError:
                pass  # try the other resolvers

    def _servers(self, upstream: socket.socket) -> list[str]:
        """Return the addresses of the upstream DNS resolvers that match the socket's address family (IPv4 or IPv6)."""
        servers = self._resolvers or [
            fields[1] for fields in _lines("/etc/resolv.conf") if fields[0] == "nameserver" and fields[1:]
        ]
        return [server for server in servers if (":" in server) == (upstream.family == socket.AF_INET6)]

    def _find(self, name: str) -> list[str] | None:
        """Look up a name in the DNS records saved on disk and return its addresses, or None if it is unknown. If several stacks
        use the name, prefer the stack of the task that is asking.
        """
        found = []
        (stack,), *table_files = _lines(self._names) or [["."]]
        for (path,) in table_files:
            unqualified = name
            for owner, value, *names in _lines(path):
                if not names:
                    unqualified = name.removesuffix(f".{value}")
                elif name in names or unqualified in names:
                    found.append((owner, parse_claim(names[-1]), value))
        best = best_claim([claim for _, claim, _ in found])
        chosen = [value for owner, _, value in found if owner == stack] or [value for _, claim, value in found if claim == best]
        return [address for value in chosen if value != "-" for address in value.split(",")] if chosen else None

    def _send(self, response: bytes, client: Any) -> None:
        try:
            self._listener.sendto(response, client)
        except OSError:
            pass  # the client retries if it gets no response


def _lines(path: str) -> list[list[str]]:
    try:
        with open(path, errors="replace") as lines:
            return [fields for fields in map(str.split, lines) if fields]
    except OSError:
        return []


def _parse_query(query: bytes) -> tuple[str, int, int]:
    """Return the name, the record type and the end offset of a query. Raises IndexError if it is malformed."""
    if query[2] & _RESPONSE or query[4:6] != b"\0\1":
        raise IndexError
    labels, at = [], _HEADER_BYTES
    while length := query[at]:
        labels.append(query[at + 1 : at + 1 + length].decode("ascii", "replace").lower())
        at += length + 1
    return ".".join(labels), query[at + 1] << 8 | query[at + 2], at + 5


def _build_response(query: bytes, end: int, addresses: list[str], *, failure: int = 0) -> bytes:
    count = min(len(addresses), 25)  # fits into a 512-byte response
    header = query[:2] + bytes((0x81, 0x80 | failure, 0, 1, 0, count, 0, 0, 0, 0))
    record = b"\xc0\x0c\0\1\0\1" + _TTL_SECONDS.to_bytes(4, "big") + b"\0\4"
    return header + query[_HEADER_BYTES:end] + b"".join(record + socket.inet_aton(address) for address in addresses[:count])
