"""Fast path for backend changes: the rules of `load_balancer` as raw netlink messages, ten times faster than text.

It handles only the frequent case, new backends for a virtual IP that is already loaded. pyroute2 encodes large maps too slowly
(docs/design/020-netlink.md). Attribute numbers are from linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from functools import lru_cache
from ipaddress import ip_address
from typing import NamedTuple

from stackd.net.kernel.codec import NESTED, raw_attribute, raw_message
from stackd.net.overlay.load_balancer import TABLE, VipBackends, chain_of

MAX_BACKENDS = 1000
"""Maximum number of backends of a virtual IP that can be updated with raw netlink messages, because a netlink attribute is
limited to 64 KB. Larger services are updated with nft commands.
"""

_SUBSYSTEM = 10
_BATCH_BEGIN, _BATCH_END = 0x10, 0x11
_NEW_RULE, _DELETE_RULE, _NEW_SET, _NEW_ELEMENTS = 6, 8, 9, 12
_REQUEST, _ACKNOWLEDGED, _CREATE, _APPEND = 0x1, 0x4, 0x400, 0x800
_BATCH_HEAD, _INET_HEAD = struct.pack("!BBH", 0, 0, _SUBSYSTEM), struct.pack("!BBH", 1, 0, 0)

_MAP = "__map%d"
"""Name template for an anonymous nftables map. The kernel replaces `%d` with a number."""
_ANONYMOUS_CONSTANT_MAP = 0x1 | 0x2 | 0x8
_INTEGER, _V4, _V6 = 4, 7, 8
_BYTE_ORDER = struct.pack("=BBIBBI", 0, 4, 1, 1, 4, 2)
"""User data of an nftables map that describes the byte order of its keys and values. The kernel only stores it, for `nft
list`.
"""

_REGISTER, _RANDOM, _DESTINATION = 1, 1, 1


class _Message(NamedTuple):
    kind: int
    flags: int
    body: bytes


def encode_backend_update(before: VipBackends, after: VipBackends) -> bytes:
    """Return the nftables netlink messages that change the backends of virtual IPs from `before` to `after`, or b"" if the
    change needs the slower nft commands.

    Netlink is used only if the set of virtual IPs is unchanged, and each changed one has between 1 and MAX_BACKENDS backends.
    """
    if before.keys() != after.keys():
        return b""
    changed = tuple((address, tasks) for address, tasks in after.items() if before[address] != tasks)
    return _batch(changed) if changed and all(0 < len(tasks) <= MAX_BACKENDS for _, tasks in changed) else b""


@lru_cache(16)
def _batch(changed: tuple[tuple[str, tuple[str, ...]], ...]) -> bytes:
    """Encode the nftables transaction that sets the backends of the `changed` virtual IPs. It is cached, because every task
    that uses these virtual IPs gets the same one.

    Only the last message requests an acknowledgement, which arrives after any errors.
    """
    *parts, last = (part for number, one in enumerate(changed, 1) for part in _chain_messages(number, *one))
    parts.append(last._replace(flags=last.flags | _ACKNOWLEDGED))
    return b"".join(
        (
            raw_message(_BATCH_BEGIN, _REQUEST, _BATCH_HEAD),
            *(raw_message(_SUBSYSTEM << 8 | kind, _REQUEST | flags, _INET_HEAD + body) for kind, flags, body in parts),
            raw_message(_BATCH_END, _REQUEST, _BATCH_HEAD),
        )
    )


def _chain_messages(number: int, address: str, tasks: Sequence[str]) -> Iterator[_Message]:
    """Yield the netlink messages that rewrite a virtual IP's nftables chain to DNAT to the addresses in `tasks`. `number`
    identifies the chain's map of backends within the transaction.
    """
    table, chain = _text(1, TABLE.split()[1]), _text(2, chain_of(address))
    family = 10 if ":" in address else 2
    nat = _expression("nat", _number(1, _DESTINATION), _number(2, family), _number(3, _REGISTER))
    yield _Message(_DELETE_RULE, 0, table + chain)
    if len(tasks) > 1:
        yield from _map(number, table, [ip_address(task).packed for task in tasks])
        choice = _expression("numgen", _number(1, _REGISTER), _number(2, len(tasks)), _number(3, _RANDOM), _number(4, 0))
        choice += _expression("lookup", _text(1, _MAP), _number(2, _REGISTER), _number(3, _REGISTER), _number(4, number))
        yield _Message(_NEW_RULE, _CREATE | _APPEND, table + chain + _nested(4, choice, nat))
    first = _expression("immediate", _number(1, _REGISTER), _nested(2, raw_attribute(1, ip_address(tasks[0]).packed)))
    yield _Message(_NEW_RULE, _CREATE | _APPEND, table + chain + _nested(4, first, nat))


def _map(number: int, table: bytes, targets: Sequence[bytes]) -> Iterator[_Message]:
    """Yield the netlink messages that create an anonymous nftables map from 0, 1, 2, ... to the backend addresses `targets`,
    from which a rule picks at random.
    """
    length = len(targets[0])
    settings = (
        _number(3, _ANONYMOUS_CONSTANT_MAP),
        _number(4, _INTEGER),
        _number(5, 4),
        _number(6, _V4 if length == 4 else _V6),
        _number(7, length),
        _nested(9, _number(1, len(targets))),
        _number(10, number),
        raw_attribute(13, _BYTE_ORDER),
    )
    yield _Message(_NEW_SET, _CREATE, table + _text(2, _MAP) + b"".join(settings))
    elements = (
        _nested(1, _nested(1, raw_attribute(1, struct.pack("=I", key))), _nested(2, raw_attribute(1, target)))
        for key, target in enumerate(targets)
    )
    yield _Message(_NEW_ELEMENTS, _CREATE, table + _text(2, _MAP) + _number(4, number) + _nested(3, *elements))


def _expression(name: str, *settings: bytes) -> bytes:
    return _nested(1, _text(1, name), _nested(2, *settings))


def _nested(kind: int, *attributes: bytes) -> bytes:
    return raw_attribute(NESTED | kind, b"".join(attributes))


def _text(kind: int, text: str) -> bytes:
    return raw_attribute(kind, text.encode() + b"\0")


def _number(kind: int, number: int) -> bytes:
    return raw_attribute(kind, struct.pack("!I", number))
