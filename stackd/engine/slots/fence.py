"""Fencing: the time by which a task on an unreachable node is guaranteed to have stopped.

A service can require that its tasks never run twice (`TaskSpec.fence`). An agent stops those tasks once it has had no contact
with the managers for a set time, its lease. A replacement may therefore start after the lease and the stop grace period; until
then the lost task counts as running. The lease expires at most `lease_ns` after the node was marked down, because its last
heartbeat was earlier.
"""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View

MARGIN = Duration(5 * SECOND)
"""Extra time to wait before presuming that a node cut off from the managers has stopped its tasks that must never run twice. It
is added to the node's own timeout for stopping them and the stop grace period.

It covers a slow node clock (a tenth of the 15 s timeout, far more than real drift), the final SIGKILL and the agent's reaction
time.
"""

DEFAULT_LEASE = Duration(15 * SECOND)
"""Default time without manager contact after which a node stops the tasks that must never run twice at once. Used until the
cluster record exists.
"""


def fence_end(view: View, task: Task) -> Instant:
    """Return the time by which an unreachable node has surely stopped a task that must never run twice at once, so that a
    replacement may start. Return 0 for other tasks and for tasks known to have ended.
    """
    row = view.specs.get(task.spec)
    if row is None or not row.spec.fence or not task.node_id:
        return Instant(0)
    unreachable_since = _unreachable_since(view, task)
    if not unreachable_since:
        return Instant(0)
    lease = view.cluster.lease_ns if view.cluster is not None else DEFAULT_LEASE
    return Instant(unreachable_since + lease + row.spec.container.stop_grace_ns + MARGIN)


def _unreachable_since(view: View, task: Task) -> Instant:
    """Return the time at which the task's node was marked down or removed, or 0. Removing a node orphans its tasks at that
    time.
    """
    status = view.status_of(task.id)
    if status.state is TaskState.ORPHANED:
        return status.at
    if is_terminal(status.state) or status.state < TaskState.ASSIGNED:
        return Instant(0)
    node = view.node_statuses.get(task.node_id)
    if node is None:
        return view.now
    return node.at if node.state is NodeState.DOWN and not node.trouble else Instant(0)
