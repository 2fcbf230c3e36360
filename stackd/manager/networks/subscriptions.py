"""Index of the nodes that receive each network's updates, so that a change costs nothing for the other nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Set

from stackd.base.ids import NetworkId, NodeId
from stackd.manager.networks.endpoints import EVERY_NODE
from stackd.manager.networks.node_updates import Changed
from stackd.manager.networks.proxy_endpoints import PROXY_SERVICE_ID


class NetworkSubscriptions:
    """Index of the connected nodes by the networks that they use."""

    def __init__(self) -> None:
        self._networks: dict[NodeId, frozenset[NetworkId]] = {}
        self._nodes: dict[NetworkId, set[NodeId]] = {}

    def replace(self, node_id: NodeId, networks: Set[NetworkId]) -> None:
        """Replace the networks that a node uses."""
        before = self._networks.pop(node_id, frozenset())
        if networks:
            self._networks[node_id] = frozenset(networks)
        for network in networks - before:
            self._nodes.setdefault(network, set()).add(node_id)
        for network in before.difference(networks):
            self._nodes[network].remove(node_id)
            if not self._nodes[network]:
                del self._nodes[network]

    def recipients(self, changed: Changed, connected: Iterable[NodeId]) -> Iterable[NodeId]:
        """Return the nodes that the changes may affect. A change of an ingress proxy's address goes to all `connected` nodes,
        because it may attach a node to a network that it doesn't use yet.
        """
        if EVERY_NODE in changed:
            return connected
        if any(service == PROXY_SERVICE_ID for parts in changed.values() for service, _ in parts):
            return connected
        return sorted({node_id for network in changed for node_id in self._nodes.get(network, ())})
