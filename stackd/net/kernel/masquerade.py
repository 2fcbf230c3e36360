"""The way out for tasks where no nftables are installed: one rule of the kernel, in the messages that it takes itself.

With nftables the same rule is part of a larger table (see ports.py), which takes this one's place once they are there. Errors
are OSError with the kernel's errno. Formats: linux/netfilter/nfnetlink.h, linux/netfilter/nf_tables.h; attributes have the
numbers that they have there.
"""

from __future__ import annotations

import os
import socket
import struct
from ipaddress import IPv4Network

from stackd.net.kernel.netlink import attribute, message

_NETLINK_NETFILTER, _SUBSYSTEM = 12, 10
_BATCH_BEGIN, _BATCH_END = 0x10, 0x11
_NEWTABLE, _DELTABLE, _NEWCHAIN, _NEWRULE = (_SUBSYSTEM << 8 | number for number in (0, 2, 3, 6))
_REQUEST, _ACK, _CREATE, _APPEND = 0x1, 0x4, 0x400, 0x800
_POSTROUTING, _PRIORITY_SRCNAT = 4, 100
_NETWORK_HEADER, _SOURCE_AT, _ADDRESS_BYTES = 1, 12, 4
_OIFNAME, _NAME_BYTES = 7, 16
_EQUAL, _NOT_EQUAL = 0, 1
_REGISTER = 1
_NESTED = 0x8000
_RECEIVE_BYTES = 4096


def load(table: str, subnet: IPv4Network) -> None:
    """Replace `table` by one with this rule alone: what leaves `subnet` for other interfaces than the bridge that the table is
    named after gets the host's address."""
    _transact(*_drop(table), *_masquerade(table, subnet))


def drop(table: str) -> None:
    """Remove a table with all that is in it, also if there is none."""
    _transact(*_drop(table))


def works() -> bool:
    """Whether the kernel takes such a rule from us. Nothing of the trial is ever seen: it is one transaction."""
    name = "stackd-trial"
    try:
        _transact(*_masquerade(name, IPv4Network("192.0.2.0/24")), *_drop(name))
    except OSError:
        return False
    return True


def _drop(table: str) -> tuple[bytes, bytes]:
    """The first makes the second succeed."""
    name = _text(1, table)
    return _change(_NEWTABLE, name, _CREATE), _change(_DELTABLE, name)


def _masquerade(table: str, subnet: IPv4Network) -> tuple[bytes, bytes, bytes]:
    hook = _number(1, _POSTROUTING) + _number(2, _PRIORITY_SRCNAT)
    chain = _text(1, table) + _text(3, "postrouting") + _nested(4, hook) + _text(7, "nat")
    mask = subnet.netmask.packed
    expressions = (
        _expression(
            "payload", _number(1, _REGISTER), _number(2, _NETWORK_HEADER), _number(3, _SOURCE_AT), _number(4, _ADDRESS_BYTES)
        ),
        _expression(
            "bitwise",
            _number(1, _REGISTER),
            _number(2, _REGISTER),
            _number(3, _ADDRESS_BYTES),
            _value(4, mask),
            _value(5, bytes(_ADDRESS_BYTES)),
        ),
        _compare(_EQUAL, subnet.network_address.packed),
        _expression("meta", _number(1, _REGISTER), _number(2, _OIFNAME)),
        _compare(_NOT_EQUAL, table.encode().ljust(_NAME_BYTES, b"\0")),
        _expression("masq"),
    )
    rule = _text(1, table) + _text(2, "postrouting") + _nested(4, b"".join(expressions))
    return (
        _change(_NEWTABLE, _text(1, table), _CREATE),
        _change(_NEWCHAIN, chain, _CREATE),
        _change(_NEWRULE, rule, _CREATE | _APPEND),
    )


def _compare(how: int, value: bytes) -> bytes:
    return _expression("cmp", _number(1, _REGISTER), _number(2, how), _value(3, value))


def _expression(name: str, *attributes: bytes) -> bytes:
    return _nested(1, _text(1, name) + _nested(2, b"".join(attributes)))


def _transact(*changes: bytes) -> None:
    """All of `changes` or nothing."""
    batch = struct.pack("!BBH", socket.AF_UNSPEC, 0, _SUBSYSTEM)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as kernel:
        kernel.bind((0, 0))
        kernel.send(message(_BATCH_BEGIN, _REQUEST, batch) + b"".join(changes) + message(_BATCH_END, _REQUEST, batch))
        for _ in changes:
            code = -struct.unpack_from("=i", kernel.recv(_RECEIVE_BYTES), 16)[0]
            if code:
                raise OSError(code, os.strerror(code), "nf_tables")


def _change(kind: int, body: bytes, flags: int = 0) -> bytes:
    return message(kind, _REQUEST | _ACK | flags, struct.pack("!BBH", socket.AF_INET, 0, 0) + body)


def _text(kind: int, value: str) -> bytes:
    return attribute(kind, value.encode() + b"\0")


def _number(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("!I", value))


def _nested(kind: int, data: bytes) -> bytes:
    return attribute(kind | _NESTED, data)


def _value(kind: int, data: bytes) -> bytes:
    """A constant of an expression."""
    return _nested(kind, attribute(1, data))
