"""The addresses from which the cluster's nodes send VXLAN packets. No I/O."""

from __future__ import annotations

from stackd.api.agent.messages import OVERLAY_FEATURE
from stackd.api.agent.networks import ROUTING_MESH_FEATURE
from stackd.base.ids import NodeId
from stackd.engine.state.nodes.addresses import address_of, data_path_address_of, reported_addresses
from stackd.engine.state.nodes.versions import is_outdated
from stackd.engine.state.status import NodeStatus


class VxlanSenders:
    """Index of the addresses of the nodes that use VXLAN. Down nodes count, since they may only be cut off from managers."""

    def __init__(self) -> None:
        self._nodes: dict[NodeId, frozenset[str]] = {}
        self._addresses: tuple[str, ...] | None = None

    @property
    def addresses(self) -> tuple[str, ...]:
        """Return the addresses from which the cluster's nodes may send VXLAN packets. Return none if there is only one node."""
        if self._addresses is None:
            known = {address for own in self._nodes.values() for address in own}
            self._addresses = tuple(sorted(known)) if len(self._nodes) > 1 else ()
        return self._addresses

    def update(self, node_id: NodeId, status: NodeStatus | None) -> bool:
        """Update the addresses from which a node sends VXLAN packets, given its status, or None if it was removed. Return True
        if they changed.
        """
        before = self._nodes.pop(node_id, None)
        if status is not None and _uses_vxlan(status):
            self._nodes[node_id] = _accepted_addresses(status)
        if before == self._nodes.get(node_id):
            return False
        self._addresses = None
        return True


def _uses_vxlan(status: NodeStatus) -> bool:
    return bool(address_of(status)) and not {OVERLAY_FEATURE, ROUTING_MESH_FEATURE}.isdisjoint(status.description.features)


def _accepted_addresses(status: NodeStatus) -> frozenset[str]:
    """Return a node's addresses. An outdated node has none: it may send to an address that another task has by now."""
    if is_outdated(status):
        return frozenset()
    reported = reported_addresses(status.description.features) or frozenset()
    return reported | {address_of(status), data_path_address_of(status)}
