"""Where virtual addresses lead, as the kernel's own messages: the rules that `balance` writes as text, ten times as fast.

Only for what changes all the time: other tasks behind an address that is loaded. Formats: linux/netfilter/nf_tables.h;
attributes have the numbers that they have there.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import NamedTuple

from stackd.net.kernel.codec import NESTED, raw_attribute, raw_message
from stackd.net.overlay.load_balancer import TABLE, Balance, chain_of

MOST_TASKS = 1000
"""Behind one address: an attribute has 64 KB at most. For more there is the text."""

_SUBSYSTEM = 10
_BATCH_BEGIN, _BATCH_END = 0x10, 0x11
_NEW_RULE, _DELETE_RULE, _NEW_SET, _NEW_ELEMENTS = 6, 8, 9, 12
_REQUEST, _ACKNOWLEDGED, _CREATE, _APPEND = 0x1, 0x4, 0x400, 0x800
_BATCH_HEAD, _INET_HEAD = struct.pack("!BBH", 0, 0, _SUBSYSTEM), struct.pack("!BBH", 1, 0, 0)

_MAP = "__map%d"
"""The kernel puts a number in place of the last two characters."""
_ANONYMOUS_CONSTANT_MAP = 0x1 | 0x2 | 0x8
_INTEGER, _V4, _V6 = 4, 7, 8
_ORDER_OF_BYTES = struct.pack("=BBIBBI", 0, 4, 1, 1, 4, 2)
"""Types of keys and data, and how they are written down: the kernel keeps that for whoever lists the rules."""

_REGISTER, _RANDOM, _DESTINATION = 1, 1, 1


class _Part(NamedTuple):
    kind: int
    flags: int
    body: bytes


def moves(before: Balance, after: Balance) -> bytes:
    """The change from one loaded table to another if nothing but tasks has changed, and each address has some; else b""."""
    if before.keys() != after.keys():
        return b""
    changed = tuple((address, tasks) for address, tasks in after.items() if before[address] != tasks)
    return _batch(changed) if changed and all(0 < len(tasks) <= MOST_TASKS for _, tasks in changed) else b""


@lru_cache(16)
def _batch(changed: tuple[tuple[str, tuple[str, ...]], ...]) -> bytes:
    """It is the same for every namespace that knows these addresses. Only the last part is acknowledged, after what fails."""
    *parts, last = (part for number, one in enumerate(changed, 1) for part in _lead(number, *one))
    parts.append(last._replace(flags=last.flags | _ACKNOWLEDGED))
    return b"".join(
        (
            raw_message(_BATCH_BEGIN, _REQUEST, _BATCH_HEAD),
            *(raw_message(_SUBSYSTEM << 8 | kind, _REQUEST | flags, _INET_HEAD + body) for kind, flags, body in parts),
            raw_message(_BATCH_END, _REQUEST, _BATCH_HEAD),
        )
    )


def _lead(number: int, address: str, tasks: Sequence[str]) -> Iterator[_Part]:
    """The chain of an address with new rules. `number` is that of their map in the batch."""
    table, chain = _text(1, TABLE.split()[1]), _text(2, chain_of(address))
    family = 10 if ":" in address else 2
    nat = _expression("nat", _number(1, _DESTINATION), _number(2, family), _number(3, _REGISTER))
    yield _Part(_DELETE_RULE, 0, table + chain)
    if len(tasks) > 1:
        yield from _map(number, table, [ip_address(task).packed for task in tasks])
        choice = _expression("numgen", _number(1, _REGISTER), _number(2, len(tasks)), _number(3, _RANDOM), _number(4, 0))
        choice += _expression("lookup", _text(1, _MAP), _number(2, _REGISTER), _number(3, _REGISTER), _number(4, number))
        yield _Part(_NEW_RULE, _CREATE | _APPEND, table + chain + _nested(4, choice, nat))
    first = _expression("immediate", _number(1, _REGISTER), _nested(2, raw_attribute(1, ip_address(tasks[0]).packed)))
    yield _Part(_NEW_RULE, _CREATE | _APPEND, table + chain + _nested(4, first, nat))


def _map(number: int, table: bytes, targets: Sequence[bytes]) -> Iterator[_Part]:
    """From 0, 1, 2, ... to each of the targets."""
    length = len(targets[0])
    settings = (
        _number(3, _ANONYMOUS_CONSTANT_MAP),
        _number(4, _INTEGER),
        _number(5, 4),
        _number(6, _V4 if length == 4 else _V6),
        _number(7, length),
        _nested(9, _number(1, len(targets))),
        _number(10, number),
        raw_attribute(13, _ORDER_OF_BYTES),
    )
    yield _Part(_NEW_SET, _CREATE, table + _text(2, _MAP) + b"".join(settings))
    elements = (
        _nested(1, _nested(1, raw_attribute(1, struct.pack("=I", key))), _nested(2, raw_attribute(1, target)))
        for key, target in enumerate(targets)
    )
    yield _Part(_NEW_ELEMENTS, _CREATE, table + _text(2, _MAP) + _number(4, number) + _nested(3, *elements))


def _expression(name: str, *settings: bytes) -> bytes:
    return _nested(1, _text(1, name), _nested(2, *settings))


def _nested(kind: int, *attributes: bytes) -> bytes:
    return raw_attribute(NESTED | kind, b"".join(attributes))


def _text(kind: int, text: str) -> bytes:
    return raw_attribute(kind, text.encode() + b"\0")


def _number(kind: int, number: int) -> bytes:
    return raw_attribute(kind, struct.pack("!I", number))
