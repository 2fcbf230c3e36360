"""Chooses the IP address at which other nodes reach this node's tasks.

An advertise address that the user typed at `cluster init` or `cluster join` is used while it is usable. Otherwise the node
reports none, and the leader takes the source of its connection.
"""

from __future__ import annotations

import socket
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from ipaddress import ip_address

from stackd.api.transport.addresses import ManagerAddress, ip_version
from stackd.base.errors import Refused
from stackd.daemon.roles.listen_addresses import interface_addresses, own_address
from stackd.daemon.state.identity import AdvertisedHost, Identity
from stackd.engine.state.nodes.addresses import usable_address
from stackd.engine.state.values import NodeWarning

ADVERTISE_UNUSED = "daemon.advertise.unused"

_CHANGE_HINT = "on the node, run `stackd service-unit install --advertise-addr ADDRESS` with the daemon's other options"


@dataclass(frozen=True, slots=True)
class TrafficAddress:
    """The address that a node reports for its tasks' traffic, or "", and the warning if it isn't the advertised one."""

    address: str = ""
    warning: NodeWarning | None = None


def choose_traffic_address(identity: Identity, *, is_leader: bool) -> TrafficAddress:
    """Return the address for the traffic of this node's tasks, from what `identity` records about its advertise address.

    The leader has no connection whose source could stand in, so a name that it advertises also counts if an earlier version
    has saved it. That excludes a name with only an IPv6 address, because an upgrade must open no port on IPv6.
    """
    if identity.data_path_address or not identity.advertise:
        return TrafficAddress(identity.data_path_address)
    known = advertised_host(identity)
    is_name = not ip_version(known.host)
    leads_by_name = is_leader and is_name and ip_version(known.ip) != 6
    is_used = identity.advertise_carries_traffic or leads_by_name
    if not is_used or _is_loopback(known.host):
        return TrafficAddress()
    obstacle = _obstacle(known)
    if obstacle is None:
        return TrafficAddress(known.ip)
    if is_leader and not is_name:
        return TrafficAddress()  # the leader is known by its advertise address in any case
    cause, hint = obstacle
    effect = f"its tasks' traffic does not use its advertised address {known.host}"
    warning = NodeWarning(code=ADVERTISE_UNUSED, effect=effect, cause=cause, hint=hint)
    return TrafficAddress(_outbound_address() if is_leader else "", warning)


def advertised_host(identity: Identity) -> AdvertisedHost:
    """Return what is known of the node's advertise address. Nothing carries over from an earlier one."""
    host = ManagerAddress.parse(identity.advertise).host
    if identity.advertised_host.host == host:
        return identity.advertised_host
    return AdvertisedHost(host=host, ip=usable_address(host))


def observe_host(known: AdvertisedHost, version: int) -> AdvertisedHost:
    """Resolve an advertised host, preferring this IP version, and check whether an interface has its address. Blocks.

    If the lookup fails, the last result stays.
    """
    own = interface_addresses()
    ip = choose_resolved(_resolve(known.host), known.ip, own, version)
    is_same = ip == known.ip
    return AdvertisedHost(
        host=known.host,
        ip=ip,
        was_local=ip in own or (is_same and known.was_local),
        is_lost=is_same and known.was_local and ip not in own,
        is_unreachable=is_same and known.is_unreachable,
    )


def choose_resolved(found: Collection[str], current: str, own: Collection[str], version: int) -> str:
    """Choose among the addresses of a name: the `current` one if possible, or else one of this IP version and of this host."""
    usable = [address for address in map(usable_address, found) if address]
    if not usable or current in usable:
        return current
    return min(usable, key=lambda address: (ip_version(address) != version, address not in own, address))


def cluster_ip_version(managers: Sequence[str]) -> int:
    """Return 6 if all managers that advertise an IP address have an IPv6 one, 4 if one has IPv4, and 0 if all have names."""
    versions = {ip_version(ManagerAddress.parse(address).host) for address in managers}
    return min(versions - {0}, default=0)


def _obstacle(known: AdvertisedHost) -> tuple[str, str] | None:
    """Return why an advertised host can't carry traffic and what to do about it, or None if it can."""
    if not known.ip:
        cause = "on the node, that name has no address that other nodes could reach"
        return cause, f"correct the name in DNS or in /etc/hosts; or, {_CHANGE_HINT}"
    if known.is_lost:
        return f"{known.ip} is no longer an address of its host", f"restore the address; or, {_CHANGE_HINT}"
    if known.is_unreachable:
        cause = f"the cluster could not reach {known.ip} when the node joined, so it uses the address that it connects from"
        return cause, f"open the path, and run `stackd cluster leave` and `stackd cluster join` again; or, {_CHANGE_HINT}"
    return None


def _resolve(host: str) -> set[str]:
    try:
        return {str(address[0]) for *_, address in socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)}
    except OSError, UnicodeError:
        return set()


def _is_loopback(host: str) -> bool:
    if ip_version(host):
        return ip_address(host).is_loopback
    return host == "localhost"


def _outbound_address() -> str:
    try:
        return own_address()
    except Refused:
        return ""
