"""Resolves DNS queries from the name tables of a task's networks. No I/O; addresses are returned in random order."""

from __future__ import annotations

import random
from collections.abc import Sequence
from functools import lru_cache
from ipaddress import IPv4Address
from socket import getservbyname

from stackd.net.dns.message import (
    MAX_MESSAGE_BYTES,
    DnsQuery,
    InvalidQuery,
    RecordType,
    ResponseCode,
    address_record,
    build_response,
    bytes_for_records,
    parse_query,
    pointer_record,
    service_record,
)
from stackd.net.dns.table import SERVICE_TTL_SECONDS, DnsEntry, TaskDnsView

_REVERSE_V4, _REVERSE_V6 = b"\x07in-addr\x04arpa\x00", b"\x03ip6\x04arpa\x00"


def resolve_query(data: bytes, view: TaskDnsView, *, stream: bool = False) -> bytes | None:
    """Answer the raw DNS query `data` from the names on a task's networks (`view`). Return the response, b"" to ignore the
    query, or None if it must be forwarded to an external resolver.

    With `stream` (TCP), the UDP size limit doesn't apply. Never raises.
    """
    try:
        query = parse_query(data)
    except InvalidQuery as error:
        return error.reply
    if entries := view.find(query.name):
        return _address_response(data, query, entries, MAX_MESSAGE_BYTES if stream else query.max_udp_bytes)
    if query.kind == RecordType.PTR:
        return _ptr_response(data, query, view)
    if query.name.startswith((b"\x04_tcp", b"\x04_udp"), query.name[0] + 1):
        return _srv_response(data, query, view, MAX_MESSAGE_BYTES if stream else query.max_udp_bytes)
    return None


def error_response(data: bytes, code: ResponseCode = ResponseCode.SERVFAIL) -> bytes:
    """Build a DNS error response, by default SERVFAIL, to the raw query `data`, which must be well-formed."""
    return build_response(data, parse_query(data), code=code)


def _address_response(data: bytes, query: DnsQuery, entries: Sequence[DnsEntry], limit: int) -> bytes:
    """Build an address response, shuffled so that clients that use the first address spread their load.

    A name without an address of the requested type still exists, so its response is empty and not NXDOMAIN.
    """
    if query.kind == RecordType.A:
        records: Sequence[bytes] = entries[0].v4 if len(entries) == 1 else [r for entry in entries for r in entry.v4]
    elif query.kind == RecordType.AAAA:
        records = entries[0].v6 if len(entries) == 1 else [r for entry in entries for r in entry.v6]
    elif query.kind == RecordType.ANY:
        records = [record for entry in entries for record in (*entry.v4, *entry.v6)]
    else:
        records = ()
    if len(records) > 1:
        return _shuffled_response(data, query, records, limit)
    return build_response(data, query, tuple(records))


def _shuffled_response(data: bytes, query: DnsQuery, records: Sequence[bytes], limit: int) -> bytes:
    """Build a DNS response with as many records as fit into `limit` bytes, chosen at random. If some are left out, mark it as
    truncated so that the client can retry over TCP.
    """
    fitting = min(len(records), max(0, bytes_for_records(query, limit)) // max(map(len, records)))
    return build_response(data, query, random.sample(records, fitting), truncated=fitting < len(records))


def _ptr_response(data: bytes, query: DnsQuery, view: TaskDnsView) -> bytes | None:
    """Build the response to a PTR query such as `2.0.0.10.in-addr.arpa`, or return None for an address outside our networks."""
    address = _reversed_address(query.name)
    owner = view.owner(address) if address else None
    if owner is None:
        return None
    if not owner:
        return build_response(data, query, code=ResponseCode.NXDOMAIN)
    return build_response(data, query, (pointer_record(owner, SERVICE_TTL_SECONDS),))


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


def _srv_response(data: bytes, query: DnsQuery, view: TaskDnsView, limit: int) -> bytes | None:
    """Build the response to an SRV query such as `_http._tcp.web` or `_8080._tcp.web`. The port is taken from the first
    label.
    """
    service, protocol = query.name[1 : 1 + query.name[0]], query.name[query.name[0] + 3 :][:3]
    entries = view.find(query.name[query.name[0] + 6 :])
    port = _port(service, protocol.decode("ascii")) if entries else 0
    if not port:
        return None if not entries else build_response(data, query, code=ResponseCode.NXDOMAIN)
    if query.kind not in (RecordType.SRV, RecordType.ANY):
        return build_response(data, query)
    targets = [(target, entry.ttl_seconds) for entry in entries for target in entry.targets if target.addresses]
    random.shuffle(targets)
    answers, additional = [], []
    bytes_left = bytes_for_records(query, limit)
    for target, seconds in targets:
        record = service_record(target.name, port, seconds)
        addresses = [address_record(address, seconds, target.name) for address in target.addresses]
        bytes_left -= len(record) + sum(map(len, addresses))
        if bytes_left < 0:
            break
        answers.append(record)
        additional += addresses
    return build_response(data, query, answers, additional, truncated=len(answers) < len(targets))


@lru_cache(maxsize=256)
def _port(service: bytes, protocol: str) -> int:
    """Return the port number for the first label of a DNS SRV name, such as `_http` or `_8080`, or 0 if it is unknown."""
    text = service[1:].decode("ascii", "replace")
    if text.isascii() and text.isdigit():
        return int(text) if len(text) <= 5 and int(text) <= 0xFFFF else 0
    try:
        return getservbyname(text, protocol)
    except OSError, ValueError:
        return 0
