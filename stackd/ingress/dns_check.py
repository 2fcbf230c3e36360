"""Whether the name servers of a zone show a text. They are asked themselves: others remember for a while that there was none.

Of DNS (RFC 1035) it knows what that takes: short questions and answers over UDP. All calls block.
"""

from __future__ import annotations

import secrets
import socket
import struct
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

ASK_SECONDS = 2.0
SERVERS_ASKED = 8
_ALIASES = 8

_A, _NS, _CNAME, _TXT, _AAAA = 1, 2, 5, 16, 28
_HEAD = 12
_RECURSION_WANTED = 0x0100
_POINTER = 0xC0
_ROOM = b"\0" + struct.pack(">HHIH", 41, 1232, 0, 0)
"""Says that the answer may be longer than 512 bytes (RFC 6891)."""


class Record(NamedTuple):
    """`name` is what it leads to, if that is a name."""

    kind: int
    name: str
    data: bytes


def resolvers(file: Path = Path("/etc/resolv.conf")) -> tuple[str, ...]:
    """Those of this host."""
    try:
        lines = [line.split() for line in file.read_text().splitlines()]
    except OSError:
        lines = []
    return tuple(line[1] for line in lines if len(line) > 1 and line[0] == "nameserver") or ("127.0.0.1",)


def shows(name: str, text: str, known: Sequence[str] | None = None) -> bool | None:
    """Whether all name servers of the name that answer have this text for it; None if none of them can be asked. `known` are
    the resolvers that know them."""
    through = resolvers() if known is None else known
    for _ in range(_ALIASES):
        answers = [found for server in _servers_of(name, through) if (found := _ask(server, name, _TXT)) is not None]
        if not answers:
            return None
        alias = next((one.name for found in answers for one in found if one.kind == _CNAME), "")
        if not alias:
            return all(any(one.kind == _TXT and text.encode() in one.data for one in found) for found in answers)
        name = alias
    return False


def _servers_of(name: str, through: Sequence[str]) -> Iterator[str]:
    """The addresses of the name servers of the zone that a name is in."""
    labels = name.split(".")
    for first in range(len(labels) - 1):
        servers = [one.name for one in _looked_up(".".join(labels[first:]), _NS, through) if one.kind == _NS]
        if servers:
            for server in servers[:SERVERS_ASKED]:
                yield from _addresses_of(server, through)
            return


def _addresses_of(name: str, through: Sequence[str]) -> Iterator[str]:
    for kind in (_A, _AAAA):
        found = [one.data for one in _looked_up(name, kind, through) if one.kind == kind]
        if found:
            yield str(ip_address(found[0]))  # a library of consensus has replaced `socket.inet_ntop`
            return


def _looked_up(name: str, kind: int, through: Sequence[str]) -> list[Record]:
    """What the first resolver says that answers."""
    return next((found for server in through if (found := _ask(server, name, kind)) is not None), [])


def _ask(server: str, name: str, kind: int) -> list[Record] | None:
    """The records of an answer; None if there is none that can be read."""
    id = secrets.randbits(16)
    labels = b"".join(bytes((len(label),)) + label for label in name.encode("ascii").split(b"."))
    question = struct.pack(">6H", id, _RECURSION_WANTED, 1, 0, 0, 1) + labels + b"\0" + struct.pack(">HH", kind, 1) + _ROOM
    try:
        with socket.socket(socket.AF_INET6 if ":" in server else socket.AF_INET, socket.SOCK_DGRAM) as asking:
            asking.settimeout(ASK_SECONDS)
            asking.connect((server, 53))
            asking.send(question)
            while (answer := asking.recv(65_536))[:2] != question[:2]:
                pass  # that of somebody else's question
        return list(_records(answer))
    except (OSError, struct.error, IndexError, ValueError):
        return None


def _records(data: bytes) -> Iterator[Record]:
    """Those that answer the question. Raises struct.error, IndexError or ValueError for what is no message."""
    _, _, questions, answers = struct.unpack_from(">4H", data)
    at = _HEAD
    for _ in range(questions):
        at = _name(data, at)[1] + 4
    for _ in range(answers):
        at = _name(data, at)[1]
        kind, _, _, length = struct.unpack_from(">HHIH", data, at)
        at += 10
        yield Record(kind, _name(data, at)[0] if kind in (_NS, _CNAME) else "", data[at : at + length])
        at += length


def _name(data: bytes, at: int) -> tuple[str, int]:
    """A name, and where it ends. The second half of one may lie further up."""
    labels, end = [], 0
    for _ in range(128):
        length = data[at]
        if length >= _POINTER:
            end = end or at + 2
            at = struct.unpack_from(">H", data, at)[0] & 0x3FFF
        elif length:
            labels.append(data[at + 1 : at + 1 + length].decode("ascii"))
            at += length + 1
        else:
            return ".".join(labels), end or at + 1
    raise ValueError("a name without an end")
