"""From the interfaces that there are to be and what the kernel has, to what has to be done. Pure.

The invariant: carried out in order, the operations of a plan bring any kernel to what is wanted, and a plan for a kernel that
is as wanted is empty. Each operation may find its work half done, so a daemon that was killed anywhere goes on from there.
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
"""The port of a network's bridge that leads to other nodes."""

Tunnels = Mapping[NetworkId, Tunnel]

NO_TUNNELS: Tunnels = MappingProxyType({})


@dataclass(frozen=True, slots=True)
class Plug:
    """An endpoint on a network: `interface` in the endpoint's namespace, with its `addresses` ("10.0.16.5/20"). The other end
    is a port of the network's bridge and has the endpoint's name."""

    endpoint: str
    network: NetworkId
    interface: str
    addresses: tuple[str, ...]


def plugs_of(name: str, attachments: Sequence[Attachment], first: int = 1) -> tuple[Plug, ...]:
    """A task's interfaces on its networks: eth1, eth2, ... in the order of the attachments; the `first` ones aren't ours. With
    0 they are called after their networks, so that each may come and go."""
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
    """What a network's namespace has. `is_up`: there is a bridge, and it is up; `ports` says of each port whether it is in the
    bridge and up."""

    is_up: bool = False
    ports: Mapping[str, bool] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Interface:
    """An interface inside an endpoint: its addresses, and the subnets that a route leads to through it."""

    is_up: bool = False
    addresses: frozenset[str] = frozenset()
    subnets: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Found:
    """What the kernel has: networks, and interfaces by endpoint and name."""

    networks: Mapping[NetworkId, Bridge]
    interfaces: Mapping[tuple[str, str], Interface]


@dataclass(frozen=True, slots=True)
class AddNetwork:
    """Namespace and bridge, as far as they are missing."""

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
    """Put a port into the bridge, and up."""

    network: NetworkId
    port: str


@dataclass(frozen=True, slots=True)
class AddTunnel:
    """The port that leads to other nodes, in the bridge and up."""

    network: NetworkId
    tunnel: Tunnel


@dataclass(frozen=True, slots=True)
class Connect:
    """A new pair of interfaces between bridge and endpoint, in place of what is left of an old one. It has no address yet."""

    plug: Plug


@dataclass(frozen=True, slots=True)
class Configure:
    """What an endpoint's interface lacks: up, these addresses, routes to these subnets."""

    plug: Plug
    addresses: tuple[str, ...]
    subnets: tuple[str, ...]


Operation = AddNetwork | RemoveNetwork | RemovePort | Join | AddTunnel | Connect | Configure


def plan(plugs: Sequence[Plug], found: Found, tunnels: Tunnels = NO_TUNNELS) -> list[Operation]:
    """What has to be done so that the kernel has these plugs, the networks that they need, the `tunnels` of those that lead to
    other nodes, and nothing else."""
    used = {plug.network for plug in plugs}
    wanted = {network: tunnel for network, tunnel in tunnels.items() if network in used}
    return [*additions(plugs, found), *_tunnels(wanted, found), *_leftovers(plugs, found, wanted)]


def additions(plugs: Sequence[Plug], found: Found) -> Iterator[Operation]:
    """What these plugs lack; all else stays."""
    yield from _networks(plugs, found)
    for plug in plugs:
        yield from _connection(plug, found)


def _networks(plugs: Sequence[Plug], found: Found) -> Iterator[Operation]:
    for network in dict.fromkeys(plug.network for plug in plugs):
        if not found.networks.get(network, Bridge()).is_up:
            yield AddNetwork(network)


def _connection(plug: Plug, found: Found) -> Iterator[Operation]:
    """What one plug lacks, once its network is there."""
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
    """The network that an operation is about."""
    return operation.plug.network if isinstance(operation, Connect | Configure) else operation.network


def in_words(operation: Operation, names: Mapping[str, str] = MappingProxyType({})) -> str:
    """What is wrong if this has to be done. `names` are what people know endpoints by."""
    match operation:
        case AddNetwork(network=network):
            return f"the bridge of network {network} is missing or down"
        case RemoveNetwork(network=network):
            return f"network {network} is there, and no task needs it"
        case RemovePort(network=network, port=port) if port == TUNNEL:
            return f"network {network} leads to other nodes, and no task there is on it"
        case AddTunnel(network=network):
            return f"network {network} doesn't lead to other nodes"
        case RemovePort(network=network, port=port):
            return f"{port} is on network {network}, and is no task's"
        case Join(network=network, port=port):
            return f"{names.get(port, port)} is not connected to network {network}"
        case Connect(plug=plug):
            return f"{names.get(plug.endpoint, plug.endpoint)} has no interface {plug.interface} on network {plug.network}"
        case Configure(plug=plug, addresses=addresses, subnets=subnets):
            lacks = ", ".join(addresses) or ", ".join(f"the route to {subnet}" for subnet in subnets)
            return f"{plug.interface} of {names.get(plug.endpoint, plug.endpoint)} {f'lacks {lacks}' if lacks else 'is down'}"
        case unknown:
            assert_never(unknown)


def subnet_of(address: str) -> str:
    return str(ip_interface(address).network)
