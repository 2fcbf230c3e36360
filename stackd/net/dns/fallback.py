"""Answers a task while there is no daemon: with the names that the daemon knew last, and from resolvers for everything else.

It runs in the task's monitor, so it imports nothing that costs memory, and does without whatever a task can miss for a while:
lookups of addresses, TCP, many questions at once.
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
    """`questions` is where the task asks. `names` is a file with the task's stack (after a dot) and the paths of its networks'
    `notes`. `way_out` is a socket from which the `resolvers` are asked, the host's if none are given; without it nobody is."""

    def __init__(self, questions: socket.socket, names: str, way_out: socket.socket | None, resolvers: Sequence[str]) -> None:
        self._questions = questions
        self._names = names
        self._way_out = way_out
        self._resolvers = resolvers
        self._under_way: dict[bytes, tuple[bytes, Any]] = {}

    def hear(self) -> None:
        """Answer the next question, or pass it on. Never raises: the task's life depends on who calls this."""
        try:
            question, client = self._questions.recvfrom(_QUESTION_BYTES)
            self._respond(question, client)
        except (OSError, IndexError, ValueError):
            pass  # that was no question, or a file is damaged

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
        """Give the next answer of a resolver to who has asked."""
        assert self._way_out is not None
        try:
            answer, (resolver, *_) = self._way_out.recvfrom(_ANSWER_BYTES)
        except OSError:
            return
        if len(answer) < _HEADER_BYTES or answer[3] & 0xF in _FAILURES or resolver not in self._servers(self._way_out):
            return  # another one may know better
        asked = self._under_way.pop(answer[:2], None)
        if asked is not None:
            id, client = asked
            self._send(id + answer[2:], client)

    def _pass_on(self, way_out: socket.socket, question: bytes, client: Any) -> None:
        """To all resolvers at once: the first answer counts."""
        id = os.urandom(2)
        if len(self._under_way) >= _UNDER_WAY:
            del self._under_way[next(iter(self._under_way))]
        self._under_way[id] = (question[:2], client)
        for server in self._servers(way_out):
            try:
                way_out.sendto(id + question[2:], (server, 53))
            except OSError:
                pass  # there may be others

    def _servers(self, way_out: socket.socket) -> list[str]:
        """The resolvers that the socket can reach."""
        servers = self._resolvers or [
            words[1] for words in _lines("/etc/resolv.conf") if words[0] == "nameserver" and words[1:]
        ]
        return [server for server in servers if (":" in server) == (way_out.family == socket.AF_INET6)]

    def _find(self, name: str) -> list[str] | None:
        """What a name means: addresses of the own stack if it has the name itself, else of whoever has it."""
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
            pass  # who misses an answer asks again


def _lines(path: str) -> list[list[str]]:
    try:
        with open(path, errors="replace") as lines:
            return [words for words in map(str.split, lines) if words]
    except OSError:
        return []


def _read(question: bytes) -> tuple[str, int, int]:
    """Name and kind, and where the question ends; raises IndexError for what is none."""
    if question[2] & _RESPONSE or question[4:6] != b"\0\1":
        raise IndexError
    labels, at = [], _HEADER_BYTES
    while length := question[at]:
        labels.append(question[at + 1 : at + 1 + length].decode("ascii", "replace").lower())
        at += length + 1
    return ".".join(labels), question[at + 1] << 8 | question[at + 2], at + 5


def _answer(question: bytes, end: int, addresses: list[str], *, failure: int = 0) -> bytes:
    count = min(len(addresses), 25)  # what fits an answer that everybody takes
    header = question[:2] + bytes((0x81, 0x80 | failure, 0, 1, 0, count, 0, 0, 0, 0))
    record = b"\xc0\x0c\0\1\0\1" + _SECONDS.to_bytes(4, "big") + b"\0\4"
    return header + question[_HEADER_BYTES:end] + b"".join(record + socket.inet_aton(address) for address in addresses[:count])
