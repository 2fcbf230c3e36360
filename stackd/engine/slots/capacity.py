"""Selection of the tasks to evict from a node whose resources have shrunk (semantics 14).

The oldest tasks stay as long as they fit, and the newest are evicted. Replacements that wait for their predecessor do not
count, because they reuse its reservation. Waiting is determined from the observed state, not the desired state, so later stages
of a decision do not change the result.
"""

from __future__ import annotations

from stackd.engine.state.indexes.resources import covers, minus
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.spec.stack import Resources


def still_fits(view: View, task: Task) -> bool:
    """Return True if a task may stay on a node whose resources may have shrunk: its reservation still fits next to those of the
    older tasks that stay.

    For a task that is already stopping, return whether it could have stayed.
    """
    status = view.node_statuses.get(task.node_id)
    if status is None or _fits(status.description.resources, view.ledger.usage(task.node_id).reserved):
        return True
    left = status.description.resources
    for other in sorted(view.tasks_of_node(task.node_id), key=lambda one: (one.created_at, one.version, one.slot, one.id)):
        charge = view.ledger.charge(other.id)
        if (
            charge is None
            or _waits_for_predecessor(view, other)
            or (other.desired > TaskState.COMPLETE and other.id != task.id)
        ):
            continue
        if _fits(left, charge.reserved):
            left = minus(left, charge.reserved)
        elif other.id == task.id:
            return False
    return True


def _waits_for_predecessor(view: View, task: Task) -> bool:
    """Return True if the task has not started and the task that it replaces still holds resources on the same node."""
    if view.status_of(task.id).state >= TaskState.STARTING:
        return False
    followed = view.tasks.get(task.gate.after if task.gate is not None and task.gate.after else task.replaces)
    return followed is not None and followed.node_id == task.node_id and view.ledger.charge(followed.id) is not None


def _fits(available: Resources, reserved: Resources) -> bool:
    """Return True if `available` covers the reserved amounts and includes each reserved named resource."""
    names = {one.kind: set(one.names) for one in available.generic}
    return covers(available, reserved) and all(names.get(one.kind, set()).issuperset(one.names) for one in reserved.generic)
