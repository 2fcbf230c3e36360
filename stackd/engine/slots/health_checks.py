"""Queries about a task's health check. A node reports a task with a health check as running only once it has passed."""

from __future__ import annotations

from stackd.base.time import Duration
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Task
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec


def has_health_check(spec: TaskSpec) -> bool:
    """Return True if a spec names a command that checks its tasks. Only a node can tell whether the image has one."""
    check = spec.container.healthcheck
    return check is not None and check.test[:1] in (("CMD",), ("CMD-SHELL",))


def is_checked(view: View, task: Task) -> bool:
    """Return True if a task that has started has a health check, from its spec or from its image."""
    return bool(view.status_of(task.id).check_interval_ns) or has_health_check(spec_of(view, task.spec))


def start_period(spec: TaskSpec) -> Duration:
    """Return the time that a spec's health check allows for starting."""
    check = spec.container.healthcheck
    return Duration(0) if check is None or check.test[:1] == ("NONE",) else check.start_period_ns
