"""The addresses from which the cluster's nodes send VXLAN packets. No I/O."""

from __future__ import annotations

from stackd.api.agent.messages import OVERLAY_FEATURE
from stackd.api.agent.networks import ROUTING_MESH_FEATURE
from stackd.base.ids import NodeId
from stackd.engine.state.nodes.addresses import address_of, data_path_address_of, reported_addresses
from stackd.engine.state.status import NodeStatus


class VxlanSenders:
    """Index of the addresses of the nodes that use VXLAN. Down nodes count, since they may only be cut off from managers."""

    def __init__(self) -> None:
        self._nodes: dict[NodeId, frozenset[str] | None] = {}
        self._addresses: tuple[str, ...] | None = None

    @property
    def addresses(self) -> tuple[str, ...]:
        """Return the addresses from which the cluster's nodes may send VXLAN packets. Return none if there is only one node, or
        if the list would be incomplete because a node's stackd is too old to report its addresses.
        """
        if self._addresses is None:
            known = [own for own in self._nodes.values() if own is not None]
            is_complete = len(known) == len(self._nodes) > 1
            self._addresses = tuple(sorted({address for own in known for address in own})) if is_complete else ()
        return self._addresses

    def update(self, node_id: NodeId, status: NodeStatus | None) -> bool:
        """Update the addresses from which a node sends VXLAN packets, given its status, or None if it was removed. Return True
        if they changed.
        """
        before = node_id in self._nodes, self._nodes.pop(node_id, None)
        if (
            status is not None
            and address_of(status)
            and {OVERLAY_FEATURE, ROUTING_MESH_FEATURE} & {*status.description.features}
        ):
            reported = reported_addresses(status.description.features)
            self._nodes[node_id] = None if reported is None else reported | {address_of(status), data_path_address_of(status)}
        if before == (node_id in self._nodes, self._nodes.get(node_id)):
            return False
        self._addresses = None
        return True
