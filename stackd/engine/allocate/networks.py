"""Allocation and release of subnets, gateways and VXLAN IDs for networks (semantics 15.2).

If allocation fails, the network's status keeps the reason, and it is retried when another network is released. A removed
network keeps its subnet until its last address is freed, so no address is ever allocated twice.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Network

import msgspec

from stackd.base.ids import NodeId
from stackd.base.numbers import whole_number
from stackd.engine.allocate.ip_ranges import AddressRange, UsedRanges, address_number, address_space, subnet_range
from stackd.engine.state.draft import Draft
from stackd.engine.state.faults import allocate_contained
from stackd.engine.state.indexes.addresses import addresses_of, proxy_attachments
from stackd.engine.state.model import OVERLAY, Cluster, Network
from stackd.engine.state.networks.properties import has_managed_addresses
from stackd.engine.state.nodes.host_routes import reported_routes
from stackd.engine.state.status import NetworkStatus
from stackd.engine.state.view import View
from stackd.spec.stack import NetworkSpec, Pool
from stackd.spec.validation import VXLAN_LAST, invalid_in_network, requested_vxlan_id

VXLAN_FIRST = 4096

V6_PREFIX = 64

SPARE_POOLS = ("172.16.0.0/12", "192.168.0.0/16")
"""The other private ranges (RFC 1918). They are used if the nodes' routes leave no room in the default address pool."""

PENDING = "allocate.pending"
EXHAUSTED = "allocate.subnet.exhausted"
TAKEN = "allocate.subnet.taken"


class _Unavailable(Exception):
    """Raised when a network's subnet or VXLAN ID cannot be allocated."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


def initial_status(network: Network) -> NetworkStatus:
    """Return the initial status of a new network, before allocation."""
    reason = PENDING if has_managed_addresses(network.spec) else ""
    return NetworkStatus(id=network.id, name=network.name, reason=reason)


def allocate_subnets(draft: Draft) -> bool:
    """Allocate subnets to the networks that have none, oldest first. Return True if any allocation succeeded."""
    waiting = [
        (network.created_at, network.name, status)
        for status in draft.subnetless_networks()
        if (network := draft.networks.get(status.name)) is not None and network.id == status.id
    ]
    if not waiting:
        return False
    taken, vnis = _used_ranges(draft), {status.vni for status in draft.network_statuses.values() if status.vni}
    routes = UsedRanges([*map(_range_of, _node_routes(draft)), *_node_local_subnets(draft)])
    provided = False
    for _, name, status in sorted(waiting, key=lambda item: item[:2]):
        network = draft.networks.get(name)
        if network is not None:
            provided = (
                allocate_contained(draft, status, partial(_allocate_network, draft, network, status, taken, routes, vnis))
                or provided
            )
    return provided


def _used_ranges(draft: Draft) -> UsedRanges:
    """Return the ranges that a new subnet must not overlap: allocated subnets and the nodes' own addresses."""
    ranges = [address_space(pool).subnet for status in draft.network_statuses.values() for pool in status.pools]
    for node in draft.node_statuses.values():
        try:
            version, number = address_number(node.address)
        except ValueError:
            continue  # the node has no address, or a host name instead of an IP address
        ranges.append(AddressRange(version, number, number))
    return UsedRanges(ranges)


def _allocate_network(
    draft: Draft, network: Network, status: NetworkStatus, taken: UsedRanges, routes: UsedRanges, vnis: set[int]
) -> bool:
    try:
        pools = _pools(draft, network.spec, taken, routes)
        vni = _vni(network.spec, vnis) if network.spec.driver == OVERLAY else 0
    except _Unavailable as error:
        if status.reason != error.code:
            draft.event("network.unallocated", network.name, error.message, stack=network.stack)
        draft.put(msgspec.structs.replace(status, reason=error.code, error=error.message))
        return False
    for pool in pools:
        taken.add(address_space(pool).subnet)
    vnis.add(vni)
    cursors = (0,) * len(pools)
    draft.put(msgspec.structs.replace(status, pools=pools, vni=vni, cursors=cursors, reason="", error=""))
    return True


def _pools(view: View, spec: NetworkSpec, taken: UsedRanges, routes: UsedRanges) -> tuple[Pool, ...]:
    """Return a network's address pools with the subnet and gateway filled in."""
    wanted = list(spec.pools)
    versions = {subnet_range(pool.subnet).version for pool in wanted if pool.subnet}
    if 4 not in versions and not any(not pool.subnet for pool in wanted):
        wanted.append(Pool())
    pools = [_pool(view, pool, taken, routes) for pool in wanted]
    if spec.ipv6 and 6 not in versions:
        pools.append(_complete(Pool(subnet=_free_v6(view, taken))))
    return tuple(pools)


def _pool(view: View, wanted: Pool, taken: UsedRanges, routes: UsedRanges) -> Pool:
    if not wanted.subnet:
        return _complete(msgspec.structs.replace(wanted, subnet=_free_v4(view, taken, routes)))
    if taken.overlapping(subnet_range(wanted.subnet)):
        raise _Unavailable(TAKEN, f"subnet {wanted.subnet} overlaps with {_describe_overlap(view, wanted.subnet)}")
    return _complete(wanted)


def _complete(pool: Pool) -> Pool:
    space = address_space(pool)
    return msgspec.structs.replace(pool, gateway=pool.gateway or space.format_address(space.gateway).partition("/")[0])


def _describe_overlap(view: View, subnet: str) -> str:
    """Describe the network or node address that a subnet overlaps, for an error message."""
    wanted = subnet_range(subnet)
    for status in view.network_statuses.values():
        if any(address_space(pool).subnet.overlaps(wanted) for pool in status.pools):
            return f'network "{status.name}"' + (", whose tasks are still stopping" if status.removed else "")
    return "the address of a node"


def _free_v4(view: View, taken: UsedRanges, routes: UsedRanges) -> str:
    """Return an unused IPv4 subnet, preferably one that overlaps no entry in any node's routing table. If all unused subnets
    overlap one, return one of those.
    """
    default = Cluster(id="", created_at=view.now)
    cluster = view.cluster or default
    spare = SPARE_POOLS if cluster.address_pools == default.address_pools else ()
    for pools, avoided in ((cluster.address_pools + spare, routes), (cluster.address_pools, None)):
        for pool in map(subnet_range, pools):
            if pool.version == 4 and (subnet := taken.first_free(pool, cluster.subnet_bits, avoided)) is not None:
                return subnet
    raise _Unavailable(EXHAUSTED, f"no free /{cluster.subnet_bits} subnet in {', '.join(cluster.address_pools)}")


def _node_local_subnets(view: View) -> Iterator[AddressRange]:
    """Yield the subnets that bridges and other node-local networks ask for. A node has no route to one until a task uses it."""
    for network in view.networks.values():
        if network.spec.pools and not has_managed_addresses(network.spec):
            with suppress(ValueError):  # Docker reports an invalid one
                yield from (subnet_range(pool.subnet) for pool in network.spec.pools if pool.subnet)


def _node_routes(view: View) -> dict[IPv4Network, NodeId]:
    """Return the IP routes that the nodes' hosts have, each with one node that has it."""
    return {route: status.id for status in view.node_statuses.values() for route in reported_routes(status.description)}


def _range_of(route: IPv4Network) -> AddressRange:
    return AddressRange(4, int(route.network_address), int(route.broadcast_address))


def hidden_routes(view: View) -> Iterator[tuple[Network, str, NodeId, IPv4Network]]:
    """Yield each network whose automatically chosen subnet overlaps an IP route of a node's host, with the subnet, node and
    route.
    """
    routes = _node_routes(view)
    routed = UsedRanges(map(_range_of, routes))
    for status in view.network_statuses.values() if routes else ():
        network = view.networks.get(status.name)
        if network is None or network.id != status.id:
            continue
        for pool in status.pools:
            subnet = address_space(pool).subnet
            if routed.overlapping(subnet) and all(pool.subnet != given.subnet for given in network.spec.pools):
                route = next(route for route in routes if _range_of(route).overlaps(subnet))
                yield network, pool.subnet, routes[route], route


def _free_v6(view: View, taken: UsedRanges) -> str:
    """Return a free IPv6 unique local subnet (RFC 4193), whose 40-bit global ID is derived from the cluster ID."""
    name = view.cluster.id if view.cluster is not None else ""
    unique = int.from_bytes(hashlib.sha256(name.encode()).digest()[:5], "big")
    first = (0xFD << 120) | (unique << 80)
    subnet = taken.first_free(AddressRange(6, first, first + (1 << 80) - 1), V6_PREFIX)
    if subnet is None:
        raise _Unavailable(EXHAUSTED, "no free IPv6 subnet")
    return subnet


def _vni(spec: NetworkSpec, used: set[int]) -> int:
    """Return the VXLAN ID that the network requests, or else the next ID after the highest one in use."""
    for invalid in invalid_in_network(spec):  # only a network that an earlier release stored
        raise _Unavailable(TAKEN, invalid.message)
    if (requested := whole_number(requested_vxlan_id(spec))) is not None:
        if requested in used:
            raise _Unavailable(TAKEN, f"VXLAN ID {requested} is in use by another network")
        return requested
    following = max(used, default=VXLAN_FIRST - 1) + 1
    if following <= VXLAN_LAST:
        return following
    free = next((number for number in range(VXLAN_FIRST, VXLAN_LAST + 1) if number not in used), None)
    if free is None:
        raise _Unavailable(EXHAUSTED, "no free VXLAN ID")
    return free


def _is_used(view: View, status: NetworkStatus) -> bool:
    """Return True if a task, service or container has an IP address on the network. Addresses of the ingress proxy don't count,
    because the proxy only needs them to reach tasks.
    """
    proxy_addresses = sum(len(tuple(addresses_of(attachment))) for attachment in proxy_attachments(status))
    return view.ledger.addresses.count_in_use(status.id) > proxy_addresses


def release_subnets(draft: Draft) -> bool:
    """Free the subnets of removed networks that have no addresses in use. Return True if any was freed."""
    empty = [status for status in draft.removed_networks() if not _is_used(draft, status)]
    for status in empty:
        draft.delete(NetworkStatus, status.id)
    return bool(empty)
