"""Check that the TXT record for an ACME dns-01 challenge has reached a domain's name servers.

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

QUERY_TIMEOUT_SECONDS = 2.0
MAX_NAME_SERVERS = 8
_MAX_CNAME_DEPTH = 8

_A, _NS, _CNAME, _TXT, _AAAA = 1, 2, 5, 16, 28
_HEADER_BYTES = 12
_RECURSION_DESIRED = 0x0100
_POINTER = 0xC0
_EDNS_OPT = b"\0" + struct.pack(">HHIH", 41, 1232, 0, 0)
"""EDNS OPT record that allows responses longer than 512 bytes (RFC 6891)."""


class DnsRecord(NamedTuple):
    """A DNS resource record. `name` is the target of an NS or CNAME record, and empty for other types."""

    kind: int
    name: str
    data: bytes


def host_resolvers(file: Path = Path("/etc/resolv.conf")) -> tuple[str, ...]:
    """Return the addresses of this host's DNS resolvers, from resolv.conf."""
    try:
        lines = [line.split() for line in file.read_text().splitlines()]
    except OSError:
        lines = []
    return tuple(line[1] for line in lines if len(line) > 1 and line[0] == "nameserver") or ("127.0.0.1",)


def has_txt_record(name: str, text: str, known: Sequence[str] | None = None) -> bool | None:
    """Return True if every authoritative server that responds has the TXT record `text` for `name`.

    Return None if no server responds. `known` overrides the resolvers that are used to find the authoritative servers.
    """
    resolvers = host_resolvers() if known is None else known
    for _ in range(_MAX_CNAME_DEPTH):
        answers = [
            found for server in _authoritative_servers(name, resolvers) if (found := _query(server, name, _TXT)) is not None
        ]
        if not answers:
            return None
        alias = next((one.name for found in answers for one in found if one.kind == _CNAME), "")
        if not alias:
            return all(any(one.kind == _TXT and text.encode() in one.data for one in found) for found in answers)
        name = alias
    return False


def _authoritative_servers(name: str, resolvers: Sequence[str]) -> Iterator[str]:
    """Yield the addresses of the authoritative name servers for the zone that contains `name`."""
    labels = name.split(".")
    for first in range(len(labels) - 1):
        servers = [one.name for one in _resolve(".".join(labels[first:]), _NS, resolvers) if one.kind == _NS]
        if servers:
            for server in servers[:MAX_NAME_SERVERS]:
                yield from _addresses_of(server, resolvers)
            return


def _addresses_of(name: str, resolvers: Sequence[str]) -> Iterator[str]:
    for kind in (_A, _AAAA):
        found = [one.data for one in _resolve(name, kind, resolvers) if one.kind == kind]
        if found:
            yield str(ip_address(found[0]))  # pysyncobj replaces `socket.inet_ntop` with a broken version
            return


def _resolve(name: str, kind: int, resolvers: Sequence[str]) -> list[DnsRecord]:
    """Query the DNS resolvers in turn, and return the records from the first one that responds."""
    return next((found for server in resolvers if (found := _query(server, name, kind)) is not None), [])


def _query(server: str, name: str, kind: int) -> list[DnsRecord] | None:
    """Query one DNS server and return the answer records, or None if there is no valid response."""
    id = secrets.randbits(16)
    labels = b"".join(bytes((len(label),)) + label for label in name.encode("ascii").split(b"."))
    question = struct.pack(">6H", id, _RECURSION_DESIRED, 1, 0, 0, 1) + labels + b"\0" + struct.pack(">HH", kind, 1) + _EDNS_OPT
    try:
        with socket.socket(socket.AF_INET6 if ":" in server else socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.settimeout(QUERY_TIMEOUT_SECONDS)
            client.connect((server, 53))
            client.send(question)
            while (answer := client.recv(65_536))[:2] != question[:2]:
                pass  # the response belongs to a different query
        return list(_parse_records(answer))
    except (OSError, struct.error, IndexError, ValueError):
        return None


def _parse_records(data: bytes) -> Iterator[DnsRecord]:
    """Yield the answer records of a DNS message. Raises struct.error, IndexError or ValueError if it is malformed."""
    _, _, questions, answers = struct.unpack_from(">4H", data)
    offset = _HEADER_BYTES
    for _ in range(questions):
        offset = _parse_name(data, offset)[1] + 4
    for _ in range(answers):
        offset = _parse_name(data, offset)[1]
        kind, _, _, length = struct.unpack_from(">HHIH", data, offset)
        offset += 10
        yield DnsRecord(kind, _parse_name(data, offset)[0] if kind in (_NS, _CNAME) else "", data[offset : offset + length])
        offset += length


def _parse_name(data: bytes, offset: int) -> tuple[str, int]:
    """Parse a DNS name, following compression pointers. Return the name and the offset after it."""
    labels, end = [], 0
    for _ in range(128):
        length = data[offset]
        if length >= _POINTER:
            end = end or offset + 2
            offset = struct.unpack_from(">H", data, offset)[0] & 0x3FFF
        elif length:
            labels.append(data[offset + 1 : offset + 1 + length].decode("ascii"))
            offset += length + 1
        else:
            return ".".join(labels), end or offset + 1
    raise ValueError("unterminated DNS name")
