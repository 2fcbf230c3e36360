"""Evaluation of the restart policy and counting of restart attempts (semantics 9)."""

from __future__ import annotations

from stackd.engine.state.model import Task
from stackd.engine.state.services.restart_rules import allows_restart
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.spec.stack import RestartPolicy


def restart_policy_of(view: View, task: Task) -> RestartPolicy:
    """Return the restart policy from the task's own spec, which may differ from the service's current spec."""
    row = view.specs.get(task.spec)
    return row.spec.restart if row is not None else RestartPolicy()


def may_restart(view: View, task: Task) -> bool:
    """Return True if the restart policy allows replacing a task that has ended or been evicted.

    A task that planned work has displaced needs no attempt. For others, only the restarts up to the time at which the task
    ended are counted. A completed run of a job is never repeated, regardless of the policy (semantics 7).
    """
    status = view.status_of(task.id)
    if task.iteration and status.state is TaskState.COMPLETE:
        return False
    return allows_restart(restart_policy_of(view, task), status, () if task.is_displaced else task.restarts)
