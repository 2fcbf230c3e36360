"""Builders of networks, services and queries for DNS tests."""

from __future__ import annotations

import struct

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService, Subnet
from stackd.net.dns.table import DnsTable

A, PTR, TXT, AAAA, SRV, ANY = 1, 12, 16, 28, 33, 255


def a_member(
    service: str, slot: int, v4: str = "", *, v6: str = "", balanced: bool = True, hostname: str = ""
) -> NetworkMember:
    id = TaskId(f"{service}{slot}".ljust(25, "0"))
    return NetworkMember(task_id=id, node_id=NodeId("node"), slot=slot, v4=v4, v6=v6, balanced=balanced, hostname=hostname)


def a_service(
    stack: str, name: str, *members: NetworkMember | str, v4: str = "", v6: str = "", aliases: tuple[str, ...] = ()
) -> NetworkService:
    """Build the service `<stack>_<name>`. A member may be given as just its address."""
    given = enumerate(members, start=1)
    return NetworkService(
        id=ServiceId(f"{stack}-{name}"),
        name=f"{stack}_{name}",
        stack=stack,
        aliases=(name, *aliases),
        v4=v4,
        v6=v6,
        members=tuple(one if isinstance(one, NetworkMember) else a_member(name, slot, one) for slot, one in given),
    )


def a_network(*services: NetworkService, name: str = "front", subnet: str = "10.0.0.0/16") -> DesiredNetwork:
    return DesiredNetwork(id=NetworkId(name), name=name, subnets=(Subnet(subnet=subnet, gateway=""),), services=services)


def a_table(*services: NetworkService, name: str = "front", subnet: str = "10.0.0.0/16") -> DnsTable:
    table = DnsTable()
    table.apply(a_network(*services, name=name, subnet=subnet))
    return table


def a_query(name: str, kind: int = A, *, id: int = 7) -> bytes:
    labels = b"".join(bytes((len(label),)) + label.encode() for label in name.split("."))
    return struct.pack(">6H", id, 0x0100, 1, 0, 0, 0) + labels + b"\0" + struct.pack(">HH", kind, 1)
