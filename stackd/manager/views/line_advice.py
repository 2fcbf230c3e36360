"""Tells when the `defaults` line would have spared a service the outage of a failed update. No I/O."""

from __future__ import annotations

from stackd.engine.outcome.causes import current_rollback
from stackd.engine.slots.dependencies import reachable
from stackd.engine.slots.readiness import is_ready
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.slots.visitors import outline_of
from stackd.engine.state.exclusive_data import exclusive_data
from stackd.engine.state.inner_ports import numbered_ports
from stackd.engine.state.model import Service
from stackd.engine.state.routes import routes_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.spec.read.defaults import PROPOSED_DEFAULTS
from stackd.spec.stack import ServiceSettings, UpdateOrder
from stackd.spec.tiers import is_known_store, is_known_worker

_LINE = f'`x-stackd: {{defaults: "{PROPOSED_DEFAULTS}"}}`'


def advise_line(view: View, service: Service, failed: ServiceSettings) -> str:
    """Say what the line would have done for a service whose update to the settings `failed` has failed, or return "".

    Stored settings don't tell a default from a value that the file has chosen, so the text names that condition.
    """
    rollout = current_rollback(view, service) or current_rollout(view, service)
    if rollout is None or not rollout.cause or failed.on_failure is not None:
        return ""
    if exclusive_data(view, service, spec_of(view, service.spec)):
        return ""
    if rollout.state is RolloutState.PAUSED:
        if _has_working_old_task(view, service):
            return ""
        return f"with {_LINE} and no `failure_action`, the previous version would have returned by itself"
    if _has_stopped_all_first(view, service, failed) and _serves_requests(view, service):
        return f"start-first, which {_LINE} chooses where it is safe, would have kept the previous version serving"
    return ""


def _has_working_old_task(view: View, service: Service) -> bool:
    old_tasks = (task for task in view.each_task_of_service(service.id) if task.spec != service.spec)
    return any(is_live(task) and is_ready(view, task) for task in old_tasks)


def _has_stopped_all_first(view: View, service: Service, failed: ServiceSettings) -> bool:
    """Return True if the update from which a service has rolled back had stopped all its tasks."""
    if failed.update.order is not UpdateOrder.STOP_FIRST or 0 < failed.update.parallelism < failed.replicas:
        return False
    rejected = (task for task in view.each_task_of_service(service.id) if task.spec_version > service.spec_version)
    statuses = (view.status_of(task.id) for task in rejected)
    return any(status.state is TaskState.FAILED or status.exit_code is not None for status in statuses)


def _serves_requests(view: View, service: Service) -> bool:
    """Return True if a service has a route, or is an application server behind one."""
    if routes_of(view, service):
        return True
    if not any(routes_of(view, dependent) for dependent in reachable(service, view.dependents_of)):
        return False
    if not any(numbered_ports(task.must_serve) for task in view.each_task_of_service(service.id)):
        return False
    outline = outline_of(view, service)
    return not (is_known_store(outline) or is_known_worker(outline))
