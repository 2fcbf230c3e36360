"""The DNS wire format (RFC 1035; EDNS: RFC 6891). Parsing a query and building its response take microseconds.

Only what a local resolver needs is implemented: one question per query, and a few record types. Names stay in lower-case wire
format (`\\x03web\\x00`), so a query can be looked up without decoding.
"""

from __future__ import annotations

import struct
from enum import IntEnum
from typing import NamedTuple

HEADER_BYTES = 12
PLAIN_BYTES = 512
"""Maximum size of a UDP response to a client that doesn't advertise a larger one with EDNS."""

LONGEST_BYTES = 0xFFFF
_OUR_ROOM_BYTES = 4096
_NAME_BYTES, _LABEL_BYTES = 255, 63

_RESPONSE, _TRUNCATED, _RECURSION_AVAILABLE = 0x8000, 0x0200, 0x0080
_OPERATION, _KEPT = 0x7800, 0x7910
"""Masks for the opcode, and for the flags that a response copies from the query: opcode, RD and CD."""

_INTERNET = 1
_POINTER = 0xC0
_QUESTIONS_NAME = b"\xc0\x0c"
"""Compression pointer to the name in the question, which most answer records refer to."""


class Kind(IntEnum):
    """DNS record types."""

    A = 1
    PTR = 12
    AAAA = 28
    SRV = 33
    OPT = 41
    ANY = 255


class Code(IntEnum):
    """DNS response codes (RCODE)."""

    NOERROR = 0
    FORMERR = 1
    SERVFAIL = 2
    NXDOMAIN = 3
    NOTIMP = 4
    REFUSED = 5


class Query(NamedTuple):
    """A parsed DNS query. `end` is the offset after the question, `max_udp_bytes` the client's limit, and `has_edns` marks
    EDNS.
    """

    id: int
    flags: int
    name: bytes
    kind: int
    end: int
    room: int
    extended: bool


class Unanswerable(Exception):
    """A DNS query that is malformed or unsupported. `reply` is the error response to send, or b"" for none."""

    def __init__(self, reply: bytes) -> None:
        super().__init__()
        self.reply = reply


def read_query(data: bytes) -> Query:
    """Parse a DNS query. Raises only InvalidQuery, whatever `data` contains."""
    if len(data) < HEADER_BYTES:
        raise Unanswerable(b"")
    id, flags, questions, answers, authorities, further = struct.unpack_from(">6H", data)
    if flags & _RESPONSE:
        raise Unanswerable(b"")  # responding to responses could make two servers loop forever
    if flags & _OPERATION:
        raise Unanswerable(_bare(id, flags, Code.NOTIMP))
    try:
        end = _end_of_question(data)
        kind, group = struct.unpack_from(">HH", data, end - 4)
        extended, room = _options(data, end, answers + authorities + further)
    except (IndexError, struct.error, ValueError):
        raise Unanswerable(_bare(id, flags, Code.FORMERR)) from None
    if questions != 1:
        raise Unanswerable(_bare(id, flags, Code.FORMERR))
    query = Query(id, flags, data[HEADER_BYTES : end - 4].lower(), kind, end, room, extended)
    if group != _INTERNET:
        raise Unanswerable(reply(data, query, code=Code.REFUSED))
    return query


def _bare(id: int, flags: int, code: Code) -> bytes:
    """Build a header-only error response, for a query whose question can't be copied."""
    return struct.pack(">6H", id, _RESPONSE | flags & _KEPT | code, 0, 0, 0, 0)


def _end_of_question(data: bytes) -> int:
    at = HEADER_BYTES
    while length := data[at]:
        if length > _LABEL_BYTES:
            raise ValueError("DNS label is too long")
        at += length + 1
    if at - HEADER_BYTES >= _NAME_BYTES:
        raise ValueError("DNS name is too long")
    return at + 5


def _options(data: bytes, at: int, records: int) -> tuple[bool, int]:
    """Scan the records after the question. Return whether EDNS is present, and the maximum size of a UDP response."""
    extended, room = False, PLAIN_BYTES
    for _ in range(records):
        owner = at
        while (length := data[at]) and length < _POINTER:
            at += length + 1
        at += 2 if length else 1
        kind, size, _, length = struct.unpack_from(">HHIH", data, at)
        if kind == Kind.OPT:
            if extended or at - owner != 1:
                raise ValueError("a DNS query may have only one OPT record, with the root name")
            extended, room = True, max(size, PLAIN_BYTES)
        at += 10 + length
    if at != len(data):
        raise ValueError("DNS message length does not match its records")
    return extended, room


def reply(
    data: bytes,
    query: Query,
    answers: tuple[bytes, ...] | list[bytes] = (),
    further: tuple[bytes, ...] | list[bytes] = (),
    *,
    code: Code = Code.NOERROR,
    truncated: bool = False,
) -> bytes:
    """Build the response to `query`, which was parsed from `data`."""
    flags = _RESPONSE | _RECURSION_AVAILABLE | query.flags & _KEPT | code
    if truncated:
        flags |= _TRUNCATED
    header = struct.pack(">6H", query.id, flags, 1, len(answers), 0, len(further) + query.extended)
    parts = (header, data[HEADER_BYTES : query.end], *answers, *further, _OUR_OPTIONS if query.extended else b"")
    return b"".join(parts)


def room_for_records(query: Query, limit: int) -> int:
    """Return the number of bytes available for records in a response of at most `limit` bytes."""
    return limit - query.end - (len(_OUR_OPTIONS) if query.extended else 0)


def is_answer(data: bytes, question: bytes) -> bool:
    """Return True if `data` is a response to the query `question`: its ID and question section must match."""
    if len(data) < HEADER_BYTES or data[:2] != question[:2] or not data[2] & 0x80:
        return False
    if data[4:6] == b"\0\0":
        return code_of(data) != Code.NOERROR  # an error response may omit the question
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
    return _record(owner, Kind.A if len(address) == 4 else Kind.AAAA, seconds, address)


def pointer_record(name: bytes, seconds: int) -> bytes:
    return _record(_QUESTIONS_NAME, Kind.PTR, seconds, name)


def service_record(name: bytes, port: int, seconds: int) -> bytes:
    return _record(_QUESTIONS_NAME, Kind.SRV, seconds, struct.pack(">HHH", 0, 0, port) + name)


def _record(owner: bytes, kind: Kind, seconds: int, data: bytes) -> bytes:
    return owner + struct.pack(">HHIH", kind, _INTERNET, seconds, len(data)) + data


_OUR_OPTIONS = b"\0" + struct.pack(">HHIH", Kind.OPT, _OUR_ROOM_BYTES, 0, 0)
