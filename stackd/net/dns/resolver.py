"""Resolves DNS queries from the name tables of a task's networks. No I/O; addresses are returned in random order."""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import lru_cache
from ipaddress import IPv4Address
from socket import getservbyname

from stackd.net.dns.message import (
    LONGEST_BYTES,
    Code,
    Kind,
    Query,
    Unanswerable,
    address_record,
    pointer_record,
    read_query,
    reply,
    room_for_records,
    service_record,
)
from stackd.net.dns.table import SERVICE_SECONDS, Entry, TaskView

_REVERSE_V4, _REVERSE_V6 = b"\x07in-addr\x04arpa\x00", b"\x03ip6\x04arpa\x00"


def answer(data: bytes, view: TaskView, *, stream: bool = False) -> bytes | None:
    """Return the response to the DNS query `data`: b"" to ignore it, or None if it must be forwarded upstream.

    With `stream` (TCP), the UDP size limit doesn't apply. Never raises.
    """
    try:
        query = read_query(data)
    except Unanswerable as error:
        return error.reply
    if entries := view.find(query.name):
        return _addresses(data, query, entries, LONGEST_BYTES if stream else query.room)
    if query.kind == Kind.PTR:
        return _owner(data, query, view)
    if query.name.startswith((b"\x04_tcp", b"\x04_udp"), query.name[0] + 1):
        return _places(data, query, view, LONGEST_BYTES if stream else query.room)
    return None


def failure(data: bytes, code: Code = Code.SERVFAIL) -> bytes:
    """Build an error response to a query that `resolve_query` has parsed successfully."""
    return reply(data, read_query(data), code=code)


def _addresses(data: bytes, query: Query, entries: Sequence[Entry], limit: int) -> bytes:
    """Build an address response, shuffled so that clients that use the first address spread their load.

    A name without an address of the requested type still exists, so its response is empty and not NXDOMAIN.
    """
    if query.kind == Kind.A:
        records: Sequence[bytes] = entries[0].v4 if len(entries) == 1 else [r for entry in entries for r in entry.v4]
    elif query.kind == Kind.AAAA:
        records = entries[0].v6 if len(entries) == 1 else [r for entry in entries for r in entry.v6]
    elif query.kind == Kind.ANY:
        records = [record for entry in entries for record in (*entry.v4, *entry.v6)]
    else:
        records = ()
    if len(records) > 1:
        return _shuffled(data, query, records, limit)
    return reply(data, query, tuple(records))


def _shuffled(data: bytes, query: Query, records: Sequence[bytes], limit: int) -> bytes:
    """Build a response from a random sample of the records that fit. If it is truncated, the client can retry over TCP."""
    fitting = min(len(records), max(0, room_for_records(query, limit)) // max(map(len, records)))
    return reply(data, query, random.sample(records, fitting), truncated=fitting < len(records))


def _owner(data: bytes, query: Query, view: TaskView) -> bytes | None:
    """Build the response to a PTR query such as `2.0.0.10.in-addr.arpa`, or return None for an address outside our networks."""
    address = _reversed_address(query.name)
    owner = view.owner(address) if address else None
    if owner is None:
        return None
    if not owner:
        return reply(data, query, code=Code.NXDOMAIN)
    return reply(data, query, (pointer_record(owner, SERVICE_SECONDS),))


def _reversed_address(name: bytes) -> bytes:
    """Return the packed address of a reverse-lookup name, or b"" if the name isn't one."""
    try:
        if name.endswith(_REVERSE_V4):
            labels = _labels(name.removesuffix(_REVERSE_V4))
            return IPv4Address(".".join(reversed(labels))).packed
        if name.endswith(_REVERSE_V6):
            digits = "".join(reversed(_labels(name.removesuffix(_REVERSE_V6))))
            return bytes.fromhex(digits) if len(digits) == 32 else b""
    except ValueError:
        pass
    return b""


def _labels(name: bytes) -> list[str]:
    labels, at = [], 0
    while at < len(name):
        labels.append(name[at + 1 : at + 1 + name[at]].decode("ascii"))
        at += name[at] + 1
    return labels


def _places(data: bytes, query: Query, view: TaskView, limit: int) -> bytes | None:
    """Build the response to an SRV query such as `_http._tcp.web` or `_8080._tcp.web`. The port is taken from the first
    label.
    """
    service, protocol = query.name[1 : 1 + query.name[0]], query.name[query.name[0] + 3 :][:3]
    entries = view.find(query.name[query.name[0] + 6 :])
    port = _port(service, protocol.decode("ascii")) if entries else 0
    if not port:
        return None if not entries else reply(data, query, code=Code.NXDOMAIN)
    if query.kind not in (Kind.SRV, Kind.ANY):
        return reply(data, query)
    targets = [(target, entry.seconds) for entry in entries for target in entry.targets if target.addresses]
    random.shuffle(targets)
    answers, further = [], []
    room = room_for_records(query, limit)
    for target, seconds in targets:
        record = service_record(target.name, port, seconds)
        addresses = [address_record(address, seconds, target.name) for address in target.addresses]
        room -= len(record) + sum(map(len, addresses))
        if room < 0:
            break
        answers.append(record)
        further += addresses
    return reply(data, query, answers, further, truncated=len(answers) < len(targets))


@lru_cache(maxsize=256)
def _port(service: bytes, protocol: str) -> int:
    """Return the port number for a label such as `_http` or `_8080`, or 0 if it is unknown."""
    text = service[1:].decode("ascii", "replace")
    if text.isascii() and text.isdigit():
        return int(text) if len(text) <= 5 and int(text) <= 0xFFFF else 0
    try:
        return getservbyname(text, protocol)
    except (OSError, ValueError):
        return 0
