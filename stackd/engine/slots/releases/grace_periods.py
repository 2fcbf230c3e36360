"""Decides how long a task may take to stop, when its service has got another `stop_grace_period` since its start."""

from __future__ import annotations

from stackd.base.ids import SpecDigest
from stackd.base.time import Duration
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.rollbacks import is_restored
from stackd.engine.state.task_state import has_process
from stackd.engine.state.view import View


def grace_period(view: View, task: Task) -> Duration:
    """Return the longer of a task's period and that of its service's newest version. A rollback lengthens nothing."""
    own = _period_of(view, task.spec)
    service = view.services.get(task.service_id)
    if service is None:
        return own
    newest = view.specs.get(service.submitted.spec)
    if newest is None or newest.spec.container.stop_grace_ns <= own or is_restored(view, service):
        return own
    return newest.spec.container.stop_grace_ns


def extended_grace(view: View, task: Task) -> Duration:
    """Return the period of a stopping task if it is longer than its spec says, and otherwise 0."""
    if is_live(task) or not has_process(view.status_of(task.id).state):
        return Duration(0)
    period = grace_period(view, task)
    return period if period > _period_of(view, task.spec) else Duration(0)


def lengthens_period(view: View, service: Service) -> bool:
    """Return True if a version that a service's tasks may still run has a shorter period than its newest one."""
    earlier = [version.spec for version in (service.previous, *service.outgoing) if version is not None]
    newest = _period_of(view, service.submitted.spec)
    return any(_period_of(view, spec) < newest for spec in (service.spec, *earlier))


def _period_of(view: View, spec: SpecDigest) -> Duration:
    row = view.specs.get(spec)
    return row.spec.container.stop_grace_ns if row is not None else Duration(0)
