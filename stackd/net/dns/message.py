"""The DNS wire format (RFC 1035; EDNS: RFC 6891). Parsing a query and building its response take microseconds.
dnspython would take 60 times as long for each query.

Only what a local resolver needs is implemented: one question per query, and a few record types. Names stay in lower-case wire
format (`\\x03web\\x00`), so a query can be looked up without decoding.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import NamedTuple

HEADER_BYTES = 12
DEFAULT_UDP_BYTES = 512
"""Maximum size of a UDP response to a client that doesn't advertise a larger one with EDNS."""

MAX_MESSAGE_BYTES = 0xFFFF
_EDNS_UDP_BYTES = 4096
_NAME_BYTES, _LABEL_BYTES = 255, 63

_RESPONSE, _TRUNCATED, _RECURSION_AVAILABLE = 0x8000, 0x0200, 0x0080
_OPCODE, _COPIED_FLAGS = 0x7800, 0x7910
"""Masks for the opcode, and for the flags that a response copies from the query: opcode, RD and CD."""

_CLASS_IN = 1
_POINTER = 0xC0
_QUESTIONS_NAME = b"\xc0\x0c"
"""Compression pointer to the name in the question, which most answer records refer to."""


class RecordType(IntEnum):
    """DNS record types."""

    A = 1
    PTR = 12
    AAAA = 28
    SRV = 33
    OPT = 41
    ANY = 255


class ResponseCode(IntEnum):
    """DNS response codes (RCODE)."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5


class DnsQuery(NamedTuple):
    """A parsed DNS query. `end` is the byte offset after the question section, `max_udp_bytes` is the largest UDP response that
    the client accepts, and `has_edns` is True if the query uses EDNS.
    """

    id: int
    flags: int
    name: bytes
    kind: int
    end: int
    max_udp_bytes: int
    has_edns: bool


class InvalidQuery(Exception):
    """A DNS query that is malformed or unsupported. `reply` is the error response to send, or b"" for none."""

    def __init__(self, reply: bytes) -> None:
        super().__init__()
        self.reply = reply


def parse_query(data: bytes) -> DnsQuery:
    """Parse a DNS query. Raises only InvalidQuery, whatever `data` contains."""
    if len(data) < HEADER_BYTES:
        raise InvalidQuery(b"")
    id, flags, questions, answers, authorities, additional = struct.unpack_from(">6H", data)
    if flags & _RESPONSE:
        raise InvalidQuery(b"")  # responding to responses could make two servers loop forever
    if flags & _OPCODE:
        raise InvalidQuery(_header_only_response(id, flags, ResponseCode.NOTIMP))
    try:
        end = _end_of_question(data)
        kind, record_class = struct.unpack_from(">HH", data, end - 4)
        has_edns, max_udp_bytes = _parse_edns(data, end, answers + authorities + additional)
    except IndexError, struct.error, ValueError:
        raise InvalidQuery(_header_only_response(id, flags, ResponseCode.FORMERR)) from None
    if questions != 1:
        raise InvalidQuery(_header_only_response(id, flags, ResponseCode.FORMERR))
    query = DnsQuery(id, flags, data[HEADER_BYTES : end - 4].lower(), kind, end, max_udp_bytes, has_edns)
    if record_class != _CLASS_IN:
        raise InvalidQuery(build_response(data, query, code=ResponseCode.REFUSED))
    return query


def _header_only_response(id: int, flags: int, code: ResponseCode) -> bytes:
    """Build a header-only error response, for a query whose question can't be copied."""
    return struct.pack(">6H", id, _RESPONSE | flags & _COPIED_FLAGS | code, 0, 0, 0, 0)


def _end_of_question(data: bytes) -> int:
    offset = HEADER_BYTES
    while length := data[offset]:
        if length > _LABEL_BYTES:
            raise ValueError("DNS label is too long")
        offset += length + 1
    if offset - HEADER_BYTES >= _NAME_BYTES:
        raise ValueError("DNS name is too long")
    return offset + 5


def _parse_edns(data: bytes, offset: int, records: int) -> tuple[bool, int]:
    """Scan the records after the question. Return whether EDNS is present, and the maximum size of a UDP response."""
    has_edns, max_udp_bytes = False, DEFAULT_UDP_BYTES
    for _ in range(records):
        owner = offset
        while (length := data[offset]) and length < _POINTER:
            offset += length + 1
        offset += 2 if length else 1
        kind, size, _, length = struct.unpack_from(">HHIH", data, offset)
        if kind == RecordType.OPT:
            if has_edns or offset - owner != 1:
                raise ValueError("a DNS query may have only one OPT record, with the root name")
            has_edns, max_udp_bytes = True, max(size, DEFAULT_UDP_BYTES)
        offset += 10 + length
    if offset != len(data):
        raise ValueError("DNS message length does not match its records")
    return has_edns, max_udp_bytes


def build_response(
    data: bytes,
    query: DnsQuery,
    answers: tuple[bytes, ...] | list[bytes] = (),
    additional: tuple[bytes, ...] | list[bytes] = (),
    *,
    code: ResponseCode = ResponseCode.NOERROR,
    truncated: bool = False,
) -> bytes:
    """Encode the DNS response to `query` with the given records and response code. `data` is the raw query, from which the
    question section is copied.
    """
    flags = _RESPONSE | _RECURSION_AVAILABLE | query.flags & _COPIED_FLAGS | code
    if truncated:
        flags |= _TRUNCATED
    header = struct.pack(">6H", query.id, flags, 1, len(answers), 0, len(additional) + query.has_edns)
    parts = (header, data[HEADER_BYTES : query.end], *answers, *additional, _OPT_RECORD if query.has_edns else b"")
    return b"".join(parts)


def bytes_for_records(query: DnsQuery, limit: int) -> int:
    """Return the number of bytes available for records in a response of at most `limit` bytes."""
    return limit - query.end - (len(_OPT_RECORD) if query.has_edns else 0)


def is_response(data: bytes, question: bytes) -> bool:
    """Return True if `data` is a response to the query `question`: its ID and question section must match."""
    if len(data) < HEADER_BYTES or data[:2] != question[:2] or not data[2] & 0x80:
        return False
    if data[4:6] == b"\0\0":
        return code_of(data) != ResponseCode.NOERROR  # an error response may omit the question
    end = _end_of_question(question)
    return data[HEADER_BYTES:end].lower() == question[HEADER_BYTES:end].lower()


def code_of(answer: bytes) -> int:
    return answer[3] & 0xF


def is_truncated(answer: bytes) -> bool:
    return bool(answer[2] & _TRUNCATED >> 8)


def wire_name(text: str) -> bytes:
    """Encode a name such as `tasks.web` in lower-case DNS wire format. Raises ValueError if it is invalid."""
    labels = text.lower().rstrip(".").encode().split(b".")
    if any(not 0 < len(label) <= _LABEL_BYTES for label in labels):
        raise ValueError(f"invalid DNS name: {text}")
    name = b"".join(bytes((len(label),)) + label for label in labels) + b"\0"
    if len(name) > _NAME_BYTES:
        raise ValueError(f"DNS name is too long: {text}")
    return name


def address_record(address: bytes, seconds: int, owner: bytes = _QUESTIONS_NAME) -> bytes:
    """Build an A or AAAA record for `owner` from a 4- or 16-byte address, with a TTL of `seconds`."""
    return _record(owner, RecordType.A if len(address) == 4 else RecordType.AAAA, seconds, address)


def pointer_record(name: bytes, seconds: int) -> bytes:
    return _record(_QUESTIONS_NAME, RecordType.PTR, seconds, name)


def service_record(name: bytes, port: int, seconds: int) -> bytes:
    return _record(_QUESTIONS_NAME, RecordType.SRV, seconds, struct.pack(">HHH", 0, 0, port) + name)


def _record(owner: bytes, kind: RecordType, seconds: int, data: bytes) -> bytes:
    return owner + struct.pack(">HHIH", kind, _CLASS_IN, seconds, len(data)) + data


_OPT_RECORD = b"\0" + struct.pack(">HHIH", RecordType.OPT, _EDNS_UDP_BYTES, 0, 0)
