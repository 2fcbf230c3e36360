"""Checks the addresses that the user types for `cluster init` and `cluster join`."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import msgspec

from stackd.api.transport.address_probes import receive_probes
from stackd.api.transport.addresses import ManagerAddress, ip_version
from stackd.api.transport.join_protocol import JoinResponse, manager_answers
from stackd.daemon.roles.listen_addresses import interface_addresses
from stackd.daemon.roles.traffic_address import cluster_ip_version, observe_host
from stackd.daemon.state.identity import AdvertisedHost, Identity


async def look_up(advertise: ManagerAddress, version: int = 4) -> AdvertisedHost:
    """Resolve a typed advertise address, preferring this IP version."""
    return await asyncio.to_thread(observe_host, AdvertisedHost(host=advertise.host), version)


async def with_typed_advertise(identity: Identity, typed: AdvertisedHost, response: JoinResponse) -> Identity:
    """Return the identity of a node that has just joined, with the advertise address that it typed for its traffic. The
    leader's probes decide whether that address is reachable.
    """
    is_unreachable = False
    if typed.ip and typed.ip != response.peer:
        heard = await receive_probes(response.node_id, typed.ip, response.peer, response.data_path_port)
        is_unreachable = is_out_of_reach(typed.ip, response, heard, interface_addresses())
    known = msgspec.structs.replace(typed, is_unreachable=is_unreachable)
    return msgspec.structs.replace(identity, advertise_carries_traffic=True, advertised_host=known)


def is_out_of_reach(typed: str, response: JoinResponse, heard: Collection[str], own: Collection[str]) -> bool:
    """Return True if a joining node must not use the IP address `typed`. Probes arrived at `heard`, and its host has `own`.

    If none arrived, a firewall is still closed, which says nothing against the address. It is then kept if it is the host's
    own, and the host isn't behind NAT.
    """
    if cluster_ip_version(response.managers) not in (0, ip_version(typed)):
        return True  # one VXLAN device can't use both IP versions
    if heard:
        return typed not in heard
    return typed not in own or response.peer not in own


async def with_join_address(identity: Identity, reached: ManagerAddress, response: JoinResponse) -> Identity:
    """Return the identity of a node that has just joined at `reached`. That address is kept if the manager's advertise address
    doesn't answer. One that answers is preferred, because it may lead through a private network.
    """
    advertised = response.contacted
    if not advertised or str(reached) in response.managers:
        return identity
    if await manager_answers(ManagerAddress.parse(advertised).joiners, response.roots):
        return identity
    return msgspec.structs.replace(identity, joined_at=str(reached), joined_manager=advertised)
