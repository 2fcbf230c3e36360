"""Describes a lost quorum from the last state that a manager has applied. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from stackd.api.cluster import QuorumResponse
from stackd.base.ids import NodeId
from stackd.base.versions import PREVIOUS_RELEASE
from stackd.engine.state.nodes.versions import is_outdated
from stackd.engine.state.task_state import TaskState, has_process
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.raft.consensus import Member


def describe_quorum(view: View, members: Sequence[Member]) -> QuorumResponse:
    voters = [member for member in members if member.is_voter]
    unreachable = [_describe_unreachable(view, NodeId(member.node)) for member in voters if not member.is_connected]
    return QuorumResponse(
        voters=len(voters), unreachable=tuple(sorted(unreachable)), fenced_services=tuple(sorted(set(_fenced_services(view))))
    )


def _describe_unreachable(view: View, node_id: NodeId) -> str:
    """Name a manager, and add its last known version if that is why it is ignored."""
    name = node_name(view, node_id)
    status = view.node_statuses.get(node_id)
    if status is None or not is_outdated(status):
        return name
    return f"{name} (its stackd {status.version} must be upgraded to {PREVIOUS_RELEASE} first)"


def _fenced_services(view: View) -> Iterator[str]:
    """Yield the service of each task that ran under the last leader, and needs a lease."""
    for task in view.tasks.values():
        if task.desired > TaskState.COMPLETE or not has_process(view.status_of(task.id).state):
            continue
        row = view.specs.get(task.spec)
        service = view.services.get(task.service_id)
        if row is not None and service is not None and row.spec.fence:
            yield service.name
