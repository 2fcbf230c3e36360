"""Fencing: the time by which a task on an unreachable node is guaranteed to have stopped.

A service can require that its tasks never run twice (`TaskSpec.fence`). An agent that loses contact with the managers stops
those tasks when its lease expires. A replacement may therefore start after the lease and the stop grace period; until then the
lost task counts as running. The lease expires at most `lease_ns` after the node was marked down, because its last heartbeat was
earlier.
"""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View

MARGIN = Duration(5 * SECOND)
"""Safety margin added to a node's lease and the stop grace period before an unreachable task is presumed stopped.

It covers a slow node clock (a tenth of a 15 s lease, far more than real drift), the final SIGKILL and the agent's reaction
time.
"""

DEFAULT_LEASE = Duration(15 * SECOND)
"""Default time without manager contact after which a node stops its at-most-once tasks. Used until the cluster record
exists.
"""


def fence_end(view: View, task: Task) -> Instant:
    """Return the time by which an at-most-once (fenced) task on an unreachable node has surely stopped, or 0 for other or ended
    tasks.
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
