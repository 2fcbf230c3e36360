"""Fast path for backend changes: the rules of `load_balancer` as raw netlink messages, ten times faster than text.

It handles only the frequent case, new backends for a virtual IP that is already loaded. Attribute numbers are from
linux/netfilter/nf_tables.h.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from functools import lru_cache
from socket import AF_INET, AF_INET6, inet_pton

from stackd.net.kernel.codec import raw_attribute
from stackd.net.kernel.nft_messages import (
    CREATE,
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
from stackd.net.overlay.load_balancer import TABLE, VipBackends, chain_of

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
    """
    return transaction(part for map_id, one in enumerate(changed, 1) for part in _chain_messages(map_id, *one))


def _chain_messages(map_id: int, address: str, tasks: Sequence[str]) -> Iterator[NftMessage]:
    """Yield the netlink messages that rewrite a virtual IP's nftables chain to DNAT to the addresses in `tasks`. `map_id`
    identifies the chain's map of backends within the transaction.
    """
    chain, family = chain_of(address), AF_INET6 if ":" in address else AF_INET
    targets = [inet_pton(family, task) for task in tasks]
    nat = expression("nat", number(1, _DESTINATION), number(2, family), number(3, _REGISTER))
    yield NftMessage(DELETE_RULE, 0, text(1, _TABLE_NAME) + text(2, chain))
    if len(targets) > 1:
        yield from _map(map_id, targets)
        choice = expression("numgen", number(1, _REGISTER), number(2, len(targets)), number(3, _RANDOM), number(4, 0))
        choice += expression("lookup", text(1, _MAP), number(2, _REGISTER), number(3, _REGISTER), number(4, map_id))
        yield new_rule(_TABLE_NAME, chain, choice, nat)
    first = expression("immediate", number(1, _REGISTER), nested(2, raw_attribute(1, targets[0])))
    yield new_rule(_TABLE_NAME, chain, first, nat)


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
    elements = (_element_head(key, length) + target for key, target in enumerate(targets))
    yield NftMessage(NEW_ELEMENTS, CREATE, name + number(4, map_id) + nested(3, *elements))


@lru_cache(2 * MAX_BACKENDS)
def _element_head(key: int, length: int) -> bytes:
    """Encode a map element up to its value, an address of `length` bytes that ends the element."""
    return nested(1, nested(1, raw_attribute(1, struct.pack("=I", key))), nested(2, raw_attribute(1, bytes(length))))[:-length]
