"""Fast path for backend changes: the rules of `load_balancer` as raw netlink messages, ten times faster than text.

It handles only the frequent case, new backends for a virtual IP that is already loaded. Attribute numbers are from
linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from functools import lru_cache
from socket import AF_INET, AF_INET6, inet_pton
from typing import NamedTuple

from stackd.net.kernel.codec import raw_attribute
from stackd.net.kernel.nft_messages import (
    CREATE,
    DELETE_ELEMENTS,
    DELETE_RULE,
    NEW_ELEMENTS,
    NEW_SET,
    NftMessage,
    expression,
    nested,
    new_rule,
    number,
    text,
    transaction,
)
from stackd.net.overlay.load_balancer import TABLE, VipBackends, chain_of, has_named_map

MAX_BACKENDS = 1000
"""Maximum number of backends of a virtual IP that can be updated with raw netlink messages, because a netlink attribute is
limited to 64 KB. Larger services are updated with nft commands.
"""

_TABLE_NAME = TABLE.split()[1]

_MAP = "__map%d"
"""Name template for an anonymous nftables map. The kernel replaces `%d` with a number."""
_ANONYMOUS_CONSTANT_MAP = 0x1 | 0x2 | 0x8
_INTEGER, _V4, _V6 = 4, 7, 8
_BYTE_ORDER = struct.pack("=BBIBBI", 0, 4, 1, 1, 4, 2)
"""User data of an nftables map that describes the byte order of its keys and values. The kernel only stores it, for `nft
list`.
"""

_REGISTER, _RANDOM, _DESTINATION = 1, 1, 1


def encode_backend_update(before: VipBackends, after: VipBackends) -> bytes:
    """Return the nftables netlink messages that change the backends of virtual IPs from `before` to `after`, or b"" if the
    change needs the slower nft commands.

    Netlink is used only if the set of virtual IPs is unchanged, and each changed one has between 1 and MAX_BACKENDS backends
    and neither gains nor loses its named map.
    """
    if before.keys() != after.keys():
        return b""
    changes = tuple(_Change(address, before[address], tasks) for address, tasks in after.items() if before[address] != tasks)
    if not changes or not all(change.fits_netlink for change in changes):
        return b""
    return _batch(changes)


class _Change(NamedTuple):
    """The old and the new backends of a virtual IP."""

    address: str
    before: tuple[str, ...]
    after: tuple[str, ...]

    @property
    def fits_netlink(self) -> bool:
        if not self.after or max(len(self.before), len(self.after)) > MAX_BACKENDS:
            return False
        return has_named_map(self.before) == has_named_map(self.after)

    @property
    def family(self) -> int:
        return AF_INET6 if ":" in self.address else AF_INET


@lru_cache(16)
def _batch(changes: tuple[_Change, ...]) -> bytes:
    """Encode one nftables transaction. It is cached, because every task that uses these virtual IPs gets the same one."""
    messages: list[NftMessage] = []
    for map_id, change in enumerate(changes, 1):
        if has_named_map(change.after):
            messages += _edit_named_map(change)
        else:
            messages += _replace_with_map(change, map_id)
    return transaction(messages)


def _replace_with_map(change: _Change, map_id: int) -> Iterator[NftMessage]:
    """Yield the messages that give a virtual IP new rules, with an anonymous map that has `map_id` in the transaction."""
    if len(change.after) > 1:
        yield from _map(map_id, [inet_pton(change.family, task) for task in change.after])
    yield from _replace_rules(change, text(1, _MAP), number(4, map_id))


def _edit_named_map(change: _Change) -> Iterator[NftMessage]:
    """Yield the messages that change only those entries of a virtual IP's named map that differ."""
    name = text(1, _TABLE_NAME) + text(2, chain_of(change.address))
    before = set(enumerate(change.before))
    after = set(enumerate(change.after))
    if removed := [nested(1, _key(key)) for key, _ in sorted(before - after)]:
        yield NftMessage(DELETE_ELEMENTS, 0, name + nested(3, *removed))
    if added := [_element(key, inet_pton(change.family, task)) for key, task in sorted(after - before)]:
        yield NftMessage(NEW_ELEMENTS, CREATE, name + nested(3, *added))
    if len(change.before) != len(change.after) or change.before[0] != change.after[0]:
        yield from _replace_rules(change, text(1, chain_of(change.address)))


def _replace_rules(change: _Change, *map_reference: bytes) -> Iterator[NftMessage]:
    """Yield the messages that rewrite a virtual IP's chain to pick from a map, and to fall back to the first backend."""
    chain = chain_of(change.address)
    nat = expression("nat", number(1, _DESTINATION), number(2, change.family), number(3, _REGISTER))
    yield NftMessage(DELETE_RULE, 0, text(1, _TABLE_NAME) + text(2, chain))
    if len(change.after) > 1:
        choice = expression("numgen", number(1, _REGISTER), number(2, len(change.after)), number(3, _RANDOM), number(4, 0))
        choice += expression("lookup", *map_reference, number(2, _REGISTER), number(3, _REGISTER))
        yield new_rule(_TABLE_NAME, chain, choice, nat)
    address = inet_pton(change.family, change.after[0])
    yield new_rule(_TABLE_NAME, chain, expression("immediate", number(1, _REGISTER), nested(2, raw_attribute(1, address))), nat)


def _map(map_id: int, targets: Sequence[bytes]) -> Iterator[NftMessage]:
    """Yield the netlink messages that create an anonymous nftables map from 0, 1, 2, ... to the backend addresses `targets`,
    from which a rule picks at random.
    """
    name, length = text(1, _TABLE_NAME) + text(2, _MAP), len(targets[0])
    settings = (
        number(3, _ANONYMOUS_CONSTANT_MAP),
        number(4, _INTEGER),
        number(5, 4),
        number(6, _V4 if length == 4 else _V6),
        number(7, length),
        nested(9, number(1, len(targets))),
        number(10, map_id),
        raw_attribute(13, _BYTE_ORDER),
    )
    yield NftMessage(NEW_SET, CREATE, name + b"".join(settings))
    elements = (_element(key, target) for key, target in enumerate(targets))
    yield NftMessage(NEW_ELEMENTS, CREATE, name + number(4, map_id) + nested(3, *elements))


def _element(key: int, target: bytes) -> bytes:
    return _element_head(key, len(target)) + target


def _key(key: int) -> bytes:
    return nested(1, raw_attribute(1, struct.pack("=I", key)))


@lru_cache(2 * MAX_BACKENDS)
def _element_head(key: int, length: int) -> bytes:
    """Encode a map element up to its value, an address of `length` bytes that ends the element."""
    return nested(1, _key(key), nested(2, raw_attribute(1, bytes(length))))[:-length]
