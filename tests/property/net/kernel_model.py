"""A model of the kernel state that overlay plans act on. Each operation is a series of steps, and a daemon may die after any
step.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from stackd.base.ids import NetworkId
from stackd.net.overlay.plan import (
    AddNetwork,
    AddVeth,
    BridgeState,
    ConfigureInterface,
    InterfaceState,
    JoinBridge,
    ObservedState,
    Operation,
    RemoveNetwork,
    RemovePort,
    subnet_of,
)


@dataclass
class VethPair:
    """A veth pair: a bridge port of a network, and an interface inside an endpoint."""

    network: NetworkId
    endpoint: str
    interface: str
    joined: bool = True
    up: bool = False
    addresses: set[str] = field(default_factory=set)
    subnets: set[str] = field(default_factory=set)


class KernelModel:
    def __init__(self) -> None:
        self.bridges: dict[NetworkId, str] = {}  # "" (namespace without a bridge), "down" or "up"
        self.pairs: list[VethPair] = []

    def observe(self) -> ObservedState:
        return ObservedState(
            networks={
                network: BridgeState(
                    state == "up", {pair.endpoint: pair.joined for pair in self.pairs if pair.network == network}
                )
                for network, state in self.bridges.items()
            },
            interfaces={
                (pair.endpoint, pair.interface): InterfaceState(pair.up, frozenset(pair.addresses), frozenset(pair.subnets))
                for pair in self.pairs
            },
        )

    def steps(self, operation: Operation) -> Iterator[Callable[[], object]]:
        match operation:
            case AddNetwork(network=network):
                for state in ("", "down", "up"):
                    yield lambda state=state: self.bridges.update({network: max(self.bridges.get(network, ""), state)})
            case RemoveNetwork(network=network):
                yield lambda: self.remove_network(network)
            case RemovePort(network=network, port=port):
                yield lambda: self.remove(lambda pair: (pair.network, pair.endpoint) == (network, port))
            case JoinBridge(network=network, port=port):
                self._need_bridge(network)
                yield lambda: [
                    setattr(pair, "joined", True) for pair in self.pairs if (pair.network, pair.endpoint) == (network, port)
                ]
            case AddVeth(veth=veth):
                self._need_bridge(veth.network)
                yield lambda: self.remove(lambda pair: (pair.network, pair.endpoint) == (veth.network, veth.endpoint))
                yield lambda: self.remove(lambda pair: (pair.endpoint, pair.interface) == (veth.endpoint, veth.interface))
                yield lambda: self.pairs.append(VethPair(veth.network, veth.endpoint, veth.interface))
            case ConfigureInterface(veth=veth, addresses=addresses, subnets=subnets):
                ends = {(pair.endpoint, pair.interface): pair for pair in self.pairs}
                pair = ends[veth.endpoint, veth.interface]
                yield lambda: setattr(pair, "up", True)
                for address in addresses:
                    assert address not in pair.addresses
                    yield lambda address=address: (pair.addresses.add(address), pair.subnets.add(subnet_of(address)))
                for subnet in subnets:
                    yield lambda subnet=subnet: pair.subnets.add(subnet)

    def _need_bridge(self, network: NetworkId) -> None:
        if not self.bridges.get(network):
            raise LookupError(network)

    def remove(self, which: Callable[[VethPair], bool]) -> None:
        self.pairs = [pair for pair in self.pairs if not which(pair)]

    def remove_network(self, network: NetworkId) -> None:
        self.bridges.pop(network, None)
        self.remove(lambda pair: pair.network == network)

    def remove_bridge(self, network: NetworkId) -> None:
        self.bridges[network] = ""
        for pair in self.pairs:
            pair.joined = pair.joined and pair.network != network
