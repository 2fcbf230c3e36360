"""Fallback DNS server for a task while the daemon is down. It serves the last saved names and forwards other queries.

It runs in the task's monitor, so it avoids imports that cost memory. It omits what a task can briefly do without: reverse
lookups, TCP and many concurrent queries.
"""

from __future__ import annotations

import os
import socket

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

_QUESTION_BYTES, _ANSWER_BYTES = 4096, 65535
_HEADER_BYTES = 12
_A = 1
_RESPONSE, _FAILURES = 0x80, (2, 5)
_UNDER_WAY = 64
_SECONDS = 1


class StandIn:
    """A minimal DNS server for one task, on the socket `listener`.

    `names` is a file with the task's stack (after a dot) and the paths of its networks' table files. Other queries are sent
    from `upstream` to `resolvers`, by default the host's. Without `upstream` they fail.
    """

    def __init__(self, questions: socket.socket, names: str, way_out: socket.socket | None, resolvers: Sequence[str]) -> None:
        self._questions = questions
        self._names = names
        self._way_out = way_out
        self._resolvers = resolvers
        self._under_way: dict[bytes, tuple[bytes, Any]] = {}

    def hear(self) -> None:
        """Respond to the next query or forward it. Never raises, because the task would die with its monitor."""
        try:
            question, client = self._questions.recvfrom(_QUESTION_BYTES)
            self._respond(question, client)
        except (OSError, IndexError, ValueError):
            pass  # a malformed query or a corrupt file

    def _respond(self, question: bytes, client: Any) -> None:
        name, kind, end = _read(question)
        addresses = self._find(name)
        if addresses is not None:
            self._send(_answer(question, end, addresses if kind == _A else []), client)
        elif self._way_out is None:
            self._send(_answer(question, end, [], failure=2), client)
        else:
            self._pass_on(self._way_out, question, client)

    def hear_back(self) -> None:
        """Relay the next response from an upstream resolver to the client that sent the query."""
        assert self._way_out is not None
        try:
            answer, (resolver, *_) = self._way_out.recvfrom(_ANSWER_BYTES)
        except OSError:
            return
        if len(answer) < _HEADER_BYTES or answer[3] & 0xF in _FAILURES or resolver not in self._servers(self._way_out):
            return  # another resolver may still succeed
        asked = self._under_way.pop(answer[:2], None)
        if asked is not None:
            id, client = asked
            self._send(id + answer[2:], client)

    def _pass_on(self, way_out: socket.socket, question: bytes, client: Any) -> None:
        """Forward a query to all resolvers at once. The first response wins."""
        id = os.urandom(2)
        if len(self._under_way) >= _UNDER_WAY:
            del self._under_way[next(iter(self._under_way))]
        self._under_way[id] = (question[:2], client)
        for server in self._servers(way_out):
            try:
                way_out.sendto(id + question[2:], (server, 53))
            except OSError:
                pass  # try the other resolvers

    def _servers(self, way_out: socket.socket) -> list[str]:
        """Return the resolvers that match the socket's address family."""
        servers = self._resolvers or [
            words[1] for words in _lines("/etc/resolv.conf") if words[0] == "nameserver" and words[1:]
        ]
        return [server for server in servers if (":" in server) == (way_out.family == socket.AF_INET6)]

    def _find(self, name: str) -> list[str] | None:
        """Return the addresses of a name, preferring the task's own stack, or None if the name is unknown."""
        found: dict[bool, list[str]] = {}
        (stack,), *notes = _lines(self._names) or [["."]]
        for (path,) in notes:
            for owner, addresses, *names in _lines(path):
                if name in names:
                    found.setdefault(owner == stack, []).extend(addresses.split(",") if addresses != "-" else [])
        return found.get(True, found.get(False))

    def _send(self, answer: bytes, client: Any) -> None:
        try:
            self._questions.sendto(answer, client)
        except OSError:
            pass  # the client retries if it gets no response


def _lines(path: str) -> list[list[str]]:
    try:
        with open(path, errors="replace") as lines:
            return [words for words in map(str.split, lines) if words]
    except OSError:
        return []


def _read(question: bytes) -> tuple[str, int, int]:
    """Return the name, the record type and the end offset of a query. Raises IndexError if it is malformed."""
    if question[2] & _RESPONSE or question[4:6] != b"\0\1":
        raise IndexError
    labels, at = [], _HEADER_BYTES
    while length := question[at]:
        labels.append(question[at + 1 : at + 1 + length].decode("ascii", "replace").lower())
        at += length + 1
    return ".".join(labels), question[at + 1] << 8 | question[at + 2], at + 5


def _answer(question: bytes, end: int, addresses: list[str], *, failure: int = 0) -> bytes:
    count = min(len(addresses), 25)  # fits into a 512-byte response
    header = question[:2] + bytes((0x81, 0x80 | failure, 0, 1, 0, count, 0, 0, 0, 0))
    record = b"\xc0\x0c\0\1\0\1" + _SECONDS.to_bytes(4, "big") + b"\0\4"
    return header + question[_HEADER_BYTES:end] + b"".join(record + socket.inet_aton(address) for address in addresses[:count])
