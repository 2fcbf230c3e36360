"""Evaluation of the restart policy and counting of restart attempts (semantics 9)."""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.spec.stack import RestartCondition, RestartPolicy


def restart_policy_of(view: View, task: Task) -> RestartPolicy:
    """Return the restart policy from the task's own spec, which may differ from the service's current spec."""
    row = view.specs.get(task.spec)
    return row.spec.restart if row is not None else RestartPolicy()


def may_restart(view: View, task: Task) -> bool:
    """Return True if the restart policy allows replacing a task that has ended or been evicted.

    A task that planned work has displaced needs no attempt. For others, only the restarts up to the time at which the task
    ended are counted. A completed run of a job is never repeated, regardless of the policy (semantics 7).
    """
    policy = restart_policy_of(view, task)
    status = view.status_of(task.id)
    if policy.condition is RestartCondition.NONE:
        return False
    only_on_failure = policy.condition is RestartCondition.ON_FAILURE or task.iteration
    if only_on_failure and status.state is TaskState.COMPLETE:
        return False
    if policy.max_attempts == 0 or task.is_displaced:
        return True
    return len(counted_restarts(policy, task.restarts, status.at)) < policy.max_attempts


def counted_restarts(policy: RestartPolicy, restarts: tuple[Instant, ...], ended_at: Instant) -> tuple[Instant, ...]:
    """Return the restart times that count against `max_attempts` at `ended_at`. Empty if attempts are unlimited."""
    if policy.max_attempts == 0:
        return ()
    if policy.window_ns:
        restarts = tuple(at for at in restarts if at > ended_at - policy.window_ns)
    return restarts[-policy.max_attempts :]
