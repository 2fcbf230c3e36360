"""Propagation check for dns-01 TXT records.

It queries the zone's authoritative name servers, because recursive resolvers cache negative responses. Only short UDP queries
are implemented (RFC 1035). All calls block.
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
"""EDNS OPT record that allows responses longer than 512 bytes (RFC 6891)."""


class Record(NamedTuple):
    """A DNS resource record. `name` is the target of an NS or CNAME record, and empty for other types."""

    kind: int
    name: str
    data: bytes


def resolvers(file: Path = Path("/etc/resolv.conf")) -> tuple[str, ...]:
    """Return the addresses of this host's DNS resolvers, from resolv.conf."""
    try:
        lines = [line.split() for line in file.read_text().splitlines()]
    except OSError:
        lines = []
    return tuple(line[1] for line in lines if len(line) > 1 and line[0] == "nameserver") or ("127.0.0.1",)


def shows(name: str, text: str, known: Sequence[str] | None = None) -> bool | None:
    """Return True if every authoritative server that responds has the TXT record `text` for `name`.

    Return None if no server responds. `known` overrides the resolvers that are used to find the authoritative servers.
    """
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
    """Yield the addresses of the authoritative name servers for the zone that contains `name`."""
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
            yield str(ip_address(found[0]))  # pysyncobj replaces `socket.inet_ntop` with a broken version
            return


def _looked_up(name: str, kind: int, through: Sequence[str]) -> list[Record]:
    """Return the records from the first resolver that responds."""
    return next((found for server in through if (found := _ask(server, name, kind)) is not None), [])


def _ask(server: str, name: str, kind: int) -> list[Record] | None:
    """Query one DNS server and return the answer records, or None if there is no valid response."""
    id = secrets.randbits(16)
    labels = b"".join(bytes((len(label),)) + label for label in name.encode("ascii").split(b"."))
    question = struct.pack(">6H", id, _RECURSION_WANTED, 1, 0, 0, 1) + labels + b"\0" + struct.pack(">HH", kind, 1) + _ROOM
    try:
        with socket.socket(socket.AF_INET6 if ":" in server else socket.AF_INET, socket.SOCK_DGRAM) as asking:
            asking.settimeout(ASK_SECONDS)
            asking.connect((server, 53))
            asking.send(question)
            while (answer := asking.recv(65_536))[:2] != question[:2]:
                pass  # the response belongs to a different query
        return list(_records(answer))
    except (OSError, struct.error, IndexError, ValueError):
        return None


def _records(data: bytes) -> Iterator[Record]:
    """Yield the answer records of a DNS message. Raises struct.error, IndexError or ValueError if it is malformed."""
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
    """Parse a DNS name, following compression pointers. Return the name and the offset after it."""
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
    raise ValueError("unterminated DNS name")
