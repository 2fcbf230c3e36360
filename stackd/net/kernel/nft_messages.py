"""nftables transactions as raw netlink messages, for what nft commands do too slowly or can't express. No I/O.

pyroute2 encodes large maps too slowly (design/networks). Numbers are from linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import NamedTuple

from stackd.net.kernel.codec import NESTED, raw_attribute, raw_message

NEW_RULE, DELETE_RULE, NEW_SET, NEW_ELEMENTS = 6, 8, 9, 12
DELETE_ELEMENTS = 14
CREATE, APPEND = 0x400, 0x800

_SUBSYSTEM, _GET_TABLE = 10, 1
_BATCH_BEGIN, _BATCH_END = 0x10, 0x11
_REQUEST, _ACKNOWLEDGED = 0x1, 0x4
_BATCH_HEAD, _INET_HEAD = struct.pack("!BBH", 0, 0, _SUBSYSTEM), struct.pack("!BBH", 1, 0, 0)


class NftMessage(NamedTuple):
    """One netlink message that changes an nftables table of the `inet` family."""

    kind: int
    flags: int
    body: bytes


def transaction(messages: Iterable[NftMessage]) -> bytes:
    """Encode nftables changes as one netlink transaction. Only the last one requests an acknowledgement, which arrives after
    any errors.
    """
    *parts, last = messages
    parts.append(last._replace(flags=last.flags | _ACKNOWLEDGED))
    return b"".join(
        (
            raw_message(_BATCH_BEGIN, _REQUEST, _BATCH_HEAD),
            *(raw_message(_SUBSYSTEM << 8 | kind, _REQUEST | flags, _INET_HEAD + body) for kind, flags, body in parts),
            raw_message(_BATCH_END, _REQUEST, _BATCH_HEAD),
        )
    )


def table_request(table: str) -> bytes:
    """Encode the netlink request for one nftables table of the `inet` family."""
    return raw_message(_SUBSYSTEM << 8 | _GET_TABLE, _REQUEST, _INET_HEAD + text(1, table))


def new_rule(table: str, chain: str, *expressions: bytes) -> NftMessage:
    """Return the netlink message that appends a rule to an nftables chain."""
    return NftMessage(NEW_RULE, CREATE | APPEND, text(1, table) + text(2, chain) + nested(4, *expressions))


def expression(name: str, *settings: bytes) -> bytes:
    return nested(1, text(1, name), nested(2, *settings))


def nested(kind: int, *attributes: bytes) -> bytes:
    return raw_attribute(NESTED | kind, b"".join(attributes))


def text(kind: int, value: str) -> bytes:
    return raw_attribute(kind, value.encode() + b"\0")


def number(kind: int, value: int) -> bytes:
    return raw_attribute(kind, struct.pack("!I", value))
