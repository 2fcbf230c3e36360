"""Says when stackd stops waiting for the data of an absent node, and replaces it from a backup or another copy."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.base.time import Instant, after
from stackd.engine.state.model.cluster import DEFAULT_LOST_AFTER
from stackd.engine.state.values.reboots import Reboot
from stackd.engine.state.view import View


def lost_at(view: View, node_id: NodeId, absent_since: Instant) -> Instant | None:
    """Return when a node's data counts as lost if it stays absent, or None while `stackd node reboot` has the node."""
    node = view.nodes.get(node_id)
    if node is not None and node.reboot is not None:
        if node.reboot.stage.is_under_way:
            return None
        absent_since = max(absent_since, node.reboot.at)  # the host of an abandoned reboot may be about to return
    return after(absent_since, view.cluster.lost_after_ns if view.cluster is not None else DEFAULT_LOST_AFTER)


def reboot_under_way(view: View, node_id: NodeId) -> Reboot | None:
    """Return the record of a node that `stackd node reboot` has taken out of service, and hasn't finished."""
    node = view.nodes.get(node_id)
    if node is None or node.reboot is None or not node.reboot.stage.is_under_way:
        return None
    return node.reboot
