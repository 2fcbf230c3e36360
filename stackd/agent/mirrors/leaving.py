"""Decides how a node lets go of its copy before its host shuts down, or when it leaves the cluster. It does no I/O.

No order is needed, because the result is that of a power cut, against which the rules hold. It only spares the other node the
wait for a time-out, and this one a recovery.
"""

from __future__ import annotations

from stackd.agent.mirrors import next_action as rules
from stackd.agent.mirrors.next_action import Action
from stackd.base.ids import NodeId
from stackd.engine.state.values.mirrors import CopyState, Disk, Link, MirrorOrder, MirrorPhase

_NOBODY = NodeId("")
_WITHOUT_THIS_NODE = MirrorOrder(epoch=0, phase=MirrorPhase.ALONE, primary=_NOBODY, secondary=_NOBODY, size_bytes=0)


def next_action(copy: CopyState) -> Action | None:
    """Return the next step that removes the device. A primary that can still write unmounts first, while the link lasts."""
    if copy.is_primary and copy.disk is Disk.UP_TO_DATE and not copy.is_frozen:
        return Action.KILL_USERS if copy.has_users else Action.DEMOTE
    return rules.next_action(_WITHOUT_THIS_NODE, NodeId("this node"), copy, has_connected=False)


def would_invite_link(order: MirrorOrder | None, copy: CopyState) -> bool:
    """Return True if a report could make the leader connect the copies again, just before this one goes away."""
    if order is None or order.phase not in (MirrorPhase.ALONE, MirrorPhase.PREPARING):
        return False
    return copy.is_attached and not copy.is_primary


def should_stay(order: MirrorOrder | None, node_id: NodeId, copy: CopyState, *, has_leader: bool) -> bool:
    """Return True if the node should wait a while before it lets go."""
    if order is None or not has_leader:
        # Nobody could resume the primary's writes. If its host is shutting down too, it needs the link to stop its tasks.
        return not copy.is_primary and copy.link is Link.IN_SYNC
    return order.primary == node_id and order.phase in (MirrorPhase.WHOLE, MirrorPhase.HANDING_OVER, MirrorPhase.CHOOSING)


def is_awaited(order: MirrorOrder | None, node_id: NodeId) -> bool:
    """Return True if the other node can't go on before the leader has given another order, for which it may want a report."""
    if order is None or node_id not in (order.primary, order.secondary):
        return False
    return order.phase not in (MirrorPhase.CREATING, MirrorPhase.ALONE, MirrorPhase.PREPARING)
