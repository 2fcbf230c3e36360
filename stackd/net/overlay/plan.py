"""Computes the operations that turn the observed overlay interfaces into the desired ones. No I/O.

Invariant: applying a plan in order brings any kernel state to the desired state, and the plan for a converged kernel is empty.
Each operation tolerates partly finished work, so a daemon that was killed at any point can resume.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from ipaddress import ip_interface
from types import MappingProxyType
from typing import assert_never

from stackd.base.ids import NetworkId
from stackd.engine.state.values import Attachment
from stackd.net.overlay.tunnel import Tunnel

TUNNEL = "vxlan0"
"""Name of the VXLAN device, the bridge port that connects a network to other nodes."""

Tunnels = Mapping[NetworkId, Tunnel]

NO_TUNNELS: Tunnels = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Plug:
    """The veth pair that connects an endpoint to a network.

    `interface` is the end in the endpoint's namespace, with `addresses` such as "10.0.16.5/20". The other end is a bridge port
    named after the endpoint.
    """

    endpoint: str
    network: NetworkId
    interface: str
    addresses: tuple[str, ...]


def plugs_of(name: str, attachments: Sequence[Attachment], first: int = 1) -> tuple[Plug, ...]:
    """Return a task's veths, one per attachment, named eth<first>, eth<first + 1> and so on. Lower numbers aren't ours.

    With `first=0` they are named after their networks instead, so that each can be added and removed independently.
    """
    return tuple(
        Plug(
            name,
            one.network,
            f"eth{number}" if first else f"sd{one.network[:13]}",
            tuple(str(ip_interface(text)) for text in (one.v4, one.v6) if text),
        )
        for number, one in enumerate(attachments, start=first)
    )


@dataclass(frozen=True, slots=True)
class Bridge:
    """The observed state of a network's namespace. `is_up`: the bridge exists and is up. `ports`: whether each port is attached
    and up.
    """

    is_up: bool = False
    ports: Mapping[str, bool] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Interface:
    """The observed state of an endpoint's interface: its addresses and the subnets that are routed through it."""

    is_up: bool = False
    addresses: frozenset[str] = frozenset()
    subnets: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Found:
    """The observed kernel state: the networks, and the interfaces by endpoint and name."""

    networks: Mapping[NetworkId, Bridge]
    interfaces: Mapping[tuple[str, str], Interface]


@dataclass(frozen=True, slots=True)
class AddNetwork:
    """Create a network's namespace and bridge, if they are missing."""

    network: NetworkId


@dataclass(frozen=True, slots=True)
class RemoveNetwork:
    network: NetworkId


@dataclass(frozen=True, slots=True)
class RemovePort:
    network: NetworkId
    port: str


@dataclass(frozen=True, slots=True)
class Join:
    """Add a port to the network's bridge and bring it up."""

    network: NetworkId
    port: str


@dataclass(frozen=True, slots=True)
class AddTunnel:
    """Create the network's VXLAN device, add it to the bridge and bring it up."""

    network: NetworkId
    tunnel: Tunnel


@dataclass(frozen=True, slots=True)
class Connect:
    """Create the veth pair between the bridge and an endpoint, without addresses, replacing any remains of an old pair."""

    plug: Plug


@dataclass(frozen=True, slots=True)
class Configure:
    """Bring an endpoint's interface up, and add these addresses and the routes to these subnets."""

    plug: Plug
    addresses: tuple[str, ...]
    subnets: tuple[str, ...]


Operation = AddNetwork | RemoveNetwork | RemovePort | Join | AddTunnel | Connect | Configure


def plan(plugs: Sequence[Plug], found: Found, tunnels: Tunnels = NO_TUNNELS) -> list[Operation]:
    """Return the operations that leave the kernel with exactly these veths, their networks and those networks' `tunnels`."""
    used = {plug.network for plug in plugs}
    wanted = {network: tunnel for network, tunnel in tunnels.items() if network in used}
    return [*additions(plugs, found), *_tunnels(wanted, found), *_leftovers(plugs, found, wanted)]


def additions(plugs: Sequence[Plug], found: Found) -> Iterator[Operation]:
    """Yield the operations that create the missing parts of these veths, without removing anything."""
    yield from _networks(plugs, found)
    for plug in plugs:
        yield from _connection(plug, found)


def _networks(plugs: Sequence[Plug], found: Found) -> Iterator[Operation]:
    for network in dict.fromkeys(plug.network for plug in plugs):
        if not found.networks.get(network, Bridge()).is_up:
            yield AddNetwork(network)


def _connection(plug: Plug, found: Found) -> Iterator[Operation]:
    """Yield the operations that complete one veth, assuming that its network exists."""
    bridge = found.networks.get(plug.network, Bridge())
    interface = found.interfaces.get((plug.endpoint, plug.interface))
    if interface is None or plug.endpoint not in bridge.ports:
        yield Connect(plug)
        interface = Interface()
    elif not bridge.ports[plug.endpoint]:
        yield Join(plug.network, plug.endpoint)
    addresses = tuple(one for one in plug.addresses if one not in interface.addresses)
    subnets = tuple(subnet for one in plug.addresses if (subnet := subnet_of(one)) not in interface.subnets)
    if addresses or subnets or not interface.is_up:
        yield Configure(plug, addresses, subnets)


def _tunnels(tunnels: Tunnels, found: Found) -> Iterator[Operation]:
    for network, tunnel in tunnels.items():
        if not found.networks.get(network, Bridge()).ports.get(TUNNEL):
            yield AddTunnel(network, tunnel)


def _leftovers(plugs: Sequence[Plug], found: Found, tunnels: Tunnels) -> Iterator[Operation]:
    used = {plug.network for plug in plugs}
    wanted = {(plug.network, plug.endpoint) for plug in plugs} | {(network, TUNNEL) for network in tunnels}
    for network, bridge in found.networks.items():
        if network not in used:
            yield RemoveNetwork(network)
            continue
        yield from (RemovePort(network, port) for port in bridge.ports if (network, port) not in wanted)


def network_of(operation: Operation) -> NetworkId:
    """Return the ID of the network that an operation affects."""
    return operation.plug.network if isinstance(operation, Connect | Configure) else operation.network


def in_words(operation: Operation, names: Mapping[str, str] = MappingProxyType({})) -> str:
    """Describe the drift that an operation would repair. `names` maps endpoint names to the names shown to users."""
    match operation:
        case AddNetwork(network=network):
            return f"the bridge of network {network} is missing or down"
        case RemoveNetwork(network=network):
            return f"network {network} exists on the node, but no task uses it"
        case RemovePort(network=network, port=port) if port == TUNNEL:
            return f"network {network} has a VXLAN device, but no tasks on other nodes"
        case AddTunnel(network=network):
            return f"the VXLAN device of network {network} is missing or down"
        case RemovePort(network=network, port=port):
            return f"interface {port} on network {network} belongs to no task"
        case Join(network=network, port=port):
            return f"{names.get(port, port)} is not connected to network {network}"
        case Connect(plug=plug):
            return f"{names.get(plug.endpoint, plug.endpoint)} has no interface {plug.interface} on network {plug.network}"
        case Configure(plug=plug, addresses=addresses, subnets=subnets):
            lacks = ", ".join(addresses) or ", ".join(f"the route to {subnet}" for subnet in subnets)
            return f"{plug.interface} of {names.get(plug.endpoint, plug.endpoint)} is {f'missing {lacks}' if lacks else 'down'}"
        case unknown:
            assert_never(unknown)


def subnet_of(address: str) -> str:
    return str(ip_interface(address).network)
