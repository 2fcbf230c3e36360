"""Stores which paths between nodes are blocked, from the nodes' reports (`state.blocked_paths`)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Duration, after
from stackd.engine.slots.entry_reach import nodes_holding_update
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.state.blocked_paths import blocked_paths, nodes_with_blocked_senders
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Cluster, Node
from stackd.engine.state.routes import routes_of
from stackd.engine.state.status import BLOCKED_SENDERS_LEVEL, BlockedSender, NodeStatus
from stackd.engine.state.values import ENCRYPTED_PATH, MESH_PATH, OVERLAY_PATH, NodeState

FIRST_REPORT_TIME = Duration(30 * SECOND)
"""Time within which a daemon that has just started reports every path that it probes."""

_STEERING_PATHS = (OVERLAY_PATH, ENCRYPTED_PATH, MESH_PATH)


def record_blocked_paths(draft: Draft, dirty: Dirty) -> None:
    """Update `NodeStatus.blocked` after a change of nodes, and mark the routed services, whose health may depend on it."""
    if draft.level < BLOCKED_SENDERS_LEVEL or not (draft.changed(NodeStatus) or draft.changed(Node) or draft.changed(Cluster)):
        return
    found = _find_blocked_senders(draft)
    earlier = filter(None, (draft.former(NodeStatus, key) for key in draft.changed(NodeStatus)))
    if not found and not any(status.blocked for status in earlier):
        return
    routed = [service for service in draft.services.values() if routes_of(draft, service)]
    held = [service for service in routed if nodes_holding_update(draft, service)]
    for node_id, senders in found.items():
        if (status := draft.node_statuses.get(node_id)) is not None:
            draft.put(replace(status, blocked=tuple(sorted(senders, key=lambda sender: (sender.path, sender.node_id)))))
    for service in held:  # the wait wasn't the update's time
        if not nodes_holding_update(draft, service) and (rollout := active_rollout(draft, service)) is not None:
            draft.put(replace(rollout, progress_at=draft.now))
    dirty.mark(service.id for service in routed)


def _find_blocked_senders(draft: Draft) -> dict[NodeId, set[BlockedSender]]:
    """Return what should be stored for each node that has or had a blocked path."""
    found: dict[NodeId, set[BlockedSender]] = {}
    for status in nodes_with_blocked_senders(draft):
        found[status.id] = {sender for sender in status.blocked if _awaits_reports(draft, status, sender)}
    for blocked in blocked_paths(draft):
        if blocked.path in _STEERING_PATHS:
            senders = (BlockedSender(path=blocked.path, node_id=sender.id) for sender in blocked.senders)
            found.setdefault(blocked.receiver.id, set()).update(senders)
    return found


def _awaits_reports(draft: Draft, receiver: NodeStatus, blocked: BlockedSender) -> bool:
    """Return True if a stored block stands because one of its nodes can't say anything about it at the moment."""
    sender = draft.node_statuses.get(blocked.node_id)
    if sender is None or NodeState.DOWN in (sender.state, receiver.state):
        return False
    return _is_undecided(draft, receiver, blocked.path) or _is_undecided(draft, sender, blocked.path)


def _is_undecided(draft: Draft, status: NodeStatus, path: str) -> bool:
    if status.state is not NodeState.READY:
        return True
    has_report = any(report.path == path for report in status.description.paths)
    return not has_report and draft.now < after(status.at, FIRST_REPORT_TIME)
