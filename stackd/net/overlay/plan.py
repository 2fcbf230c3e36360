"""Computes the operations that turn the observed overlay interfaces into the desired ones. No I/O.

Invariant: applying a plan in order brings any kernel state to the desired state, and the plan for a converged kernel is empty.
Each operation tolerates partly finished work, so a daemon that was killed at any point can resume.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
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
class Veth:
    """The veth pair that connects a task to an overlay network.

    `interface` is the end in the task's network namespace, with `addresses` such as "10.0.16.5/20". `endpoint` identifies the
    task, and is the name of the other end, a port of the network's bridge.
    """

    endpoint: str
    network: NetworkId
    interface: str
    addresses: tuple[str, ...]


def veths_of(name: str, attachments: Sequence[Attachment], first: int = 1) -> tuple[Veth, ...]:
    """Return the veth pairs that a task needs, one per network attachment. Its interfaces are named eth<first>, eth<first + 1>
    and so on; lower numbers belong to other networks, such as the node-local bridge.

    With `first=0` they are named after their networks instead, so that each can be added and removed independently.
    """
    return tuple(
        Veth(
            name,
            one.network,
            f"eth{number}" if first else f"sd{one.network[:13]}",
            tuple(str(ip_interface(text)) for text in (one.v4, one.v6) if text),
        )
        for number, one in enumerate(attachments, start=first)
    )


@dataclass(frozen=True, slots=True)
class BridgeState:
    """The observed state of an overlay network's Linux bridge. `is_up`: the bridge exists and is up. `ports`: for each other
    interface in the bridge's namespace, whether it is attached to the bridge and up.
    """

    is_up: bool = False
    ports: Mapping[str, bool] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class InterfaceState:
    """The observed state of a task's interface on an overlay network: its addresses and the subnets that are routed through
    it.
    """

    is_up: bool = False
    addresses: frozenset[str] = frozenset()
    subnets: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class ObservedState:
    """The overlay networks as read from the kernel: the bridge of each network, and the tasks' interfaces, keyed by task and
    interface name.
    """

    networks: Mapping[NetworkId, BridgeState]
    interfaces: Mapping[tuple[str, str], InterfaceState]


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
class JoinBridge:
    """Operation that attaches the interface `port` to an overlay network's bridge and brings it up."""

    network: NetworkId
    port: str


@dataclass(frozen=True, slots=True)
class AddTunnel:
    """Create the network's VXLAN device, add it to the bridge and bring it up."""

    network: NetworkId
    tunnel: Tunnel


@dataclass(frozen=True, slots=True)
class AddVeth:
    """Operation that creates the veth pair between an overlay network's bridge and a task, without addresses, replacing any
    remains of an old pair.
    """

    veth: Veth


@dataclass(frozen=True, slots=True)
class ConfigureInterface:
    """Operation that brings a task's overlay interface up, and adds these addresses and the routes to these subnets."""

    veth: Veth
    addresses: tuple[str, ...]
    subnets: tuple[str, ...]


Operation = AddNetwork | RemoveNetwork | RemovePort | JoinBridge | AddTunnel | AddVeth | ConfigureInterface


def plan(veths: Sequence[Veth], observed: ObservedState, tunnels: Tunnels = NO_TUNNELS) -> list[Operation]:
    """Return the operations that turn the `observed` overlay networks in the kernel into the desired ones: exactly these tasks'
    veth pairs, the bridges that they connect to, and those bridges' VXLAN `tunnels`.
    """
    used = {veth.network for veth in veths}
    wanted = {network: tunnel for network, tunnel in tunnels.items() if network in used}
    return [*additions(veths, observed), *_tunnels(wanted, observed), *_removals(veths, observed, wanted)]


def additions(veths: Sequence[Veth], observed: ObservedState) -> Iterator[Operation]:
    """Yield the operations that create whatever the kernel lacks to connect tasks through these veth pairs: bridges,
    interfaces, addresses and routes. Nothing is removed.
    """
    yield from _networks(veths, observed)
    for veth in veths:
        yield from _connection(veth, observed)


def _networks(veths: Sequence[Veth], observed: ObservedState) -> Iterator[Operation]:
    for network in dict.fromkeys(veth.network for veth in veths):
        if not observed.networks.get(network, BridgeState()).is_up:
            yield AddNetwork(network)


def _connection(veth: Veth, observed: ObservedState) -> Iterator[Operation]:
    """Yield the operations that create whatever is missing from one task's veth connection to an overlay network, assuming that
    the network's bridge exists.
    """
    bridge = observed.networks.get(veth.network, BridgeState())
    interface = observed.interfaces.get((veth.endpoint, veth.interface))
    if interface is None or veth.endpoint not in bridge.ports:
        yield AddVeth(veth)
        interface = InterfaceState()
    elif not bridge.ports[veth.endpoint]:
        yield JoinBridge(veth.network, veth.endpoint)
    addresses = tuple(one for one in veth.addresses if one not in interface.addresses)
    subnets = tuple(subnet for one in veth.addresses if (subnet := subnet_of(one)) not in interface.subnets)
    if addresses or subnets or not interface.is_up:
        yield ConfigureInterface(veth, addresses, subnets)


def _tunnels(tunnels: Tunnels, observed: ObservedState) -> Iterator[Operation]:
    for network, tunnel in tunnels.items():
        if not observed.networks.get(network, BridgeState()).ports.get(TUNNEL):
            yield AddTunnel(network, tunnel)


def _removals(veths: Sequence[Veth], observed: ObservedState, tunnels: Tunnels) -> Iterator[Operation]:
    used = {veth.network for veth in veths}
    wanted = {(veth.network, veth.endpoint) for veth in veths} | {(network, TUNNEL) for network in tunnels}
    for network, bridge in observed.networks.items():
        if network not in used:
            yield RemoveNetwork(network)
            continue
        yield from (RemovePort(network, port) for port in bridge.ports if (network, port) not in wanted)


def network_of(operation: Operation) -> NetworkId:
    """Return the ID of the network that an operation affects."""
    return operation.veth.network if isinstance(operation, AddVeth | ConfigureInterface) else operation.network


def describe_drift(operation: Operation, names: Mapping[str, str] = MappingProxyType({})) -> str:
    """Describe for users the fault in an overlay network that `operation` would repair, such as a missing bridge. `names` maps
    internal interface names to the tasks' display names.
    """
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
        case JoinBridge(network=network, port=port):
            return f"{names.get(port, port)} is not connected to network {network}"
        case AddVeth(veth=veth):
            return f"{names.get(veth.endpoint, veth.endpoint)} has no interface {veth.interface} on network {veth.network}"
        case ConfigureInterface(veth=veth, addresses=addresses, subnets=subnets):
            missing = ", ".join(addresses) or ", ".join(f"the route to {subnet}" for subnet in subnets)
            state = f"missing {missing}" if missing else "down"
            return f"{veth.interface} of {names.get(veth.endpoint, veth.endpoint)} is {state}"
        case unknown:
            assert_never(unknown)


@lru_cache(maxsize=4096)
def subnet_of(address: str) -> str:
    return str(ip_interface(address).network)
