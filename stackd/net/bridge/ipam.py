"""Allocation of names, subnets and addresses for the node-local bridge. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from stackd.base.errors import Retry, TaskFault

DEFAULT_POOLS = (IPv4Network("10.213.0.0/16"), IPv4Network("10.214.0.0/16"), IPv4Network("172.29.0.0/16"))
"""Default address pools: private ranges that Docker and common home networks don't use."""

_BRIDGE_PREFIX = 20
"""Prefix length of a node-local bridge's subnet. A /20 allows 4093 tasks, and 16 bridges per /16 address pool."""


@dataclass(frozen=True, slots=True)
class BridgeEndpoint:
    """A task's interface on the node-local Linux bridge. `name` is the host side of its veth pair."""

    name: str
    address: IPv4Address


def choose_subnet(taken: Collection[IPv4Network], pools: Collection[IPv4Network] = DEFAULT_POOLS) -> IPv4Network:
    """Choose a subnet for the node-local bridge: the first one in `pools` that overlaps none of the host's routes (`taken`).
    Raises TaskFault if there is none.
    """
    for pool in pools:
        for subnet in pool.subnets(new_prefix=prefix_length(pool)):
            if not any(subnet.overlaps(other) for other in taken):
                return subnet
    names = ", ".join(map(str, pools))
    raise TaskFault("net.pool.conflict", f"no free subnet in {names}: all of them overlap routes of this host")


def prefix_length(pool: IPv4Network) -> int:
    """Return the prefix length of the subnets into which an address pool is divided, one for each node-local bridge."""
    return max(_BRIDGE_PREFIX, pool.prefixlen)


def choose_address(subnet: IPv4Network, taken: Collection[IPv4Address]) -> IPv4Address:
    """Return the lowest free address after the gateway. Raises TaskFault if the subnet is full."""
    numbers = set(map(int, taken))
    for number in range(int(gateway(subnet)) + 1, int(subnet.broadcast_address)):
        if number not in numbers:
            return IPv4Address(number)
    raise TaskFault("net.pool.exhausted", f"no free IP address in subnet {subnet}", retry=Retry.LATER)


def gateway(subnet: IPv4Network) -> IPv4Address:
    """Return the bridge's own address, which is the first of the subnet."""
    return next(iter(subnet.hosts()))


def hardware_address(address: IPv4Address) -> bytes:
    """Return a locally administered MAC address that embeds the IPv4 address, as Docker does."""
    return b"\x02\x42" + address.packed


def bridge_names() -> Iterator[str]:
    """Yield the names to try for a new Linux bridge, from `stackd0` to `stackd255`."""
    yield from (f"stackd{number}" for number in range(256))
