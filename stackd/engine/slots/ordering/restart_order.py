"""The order of restarts: a service keeps its tasks until the services that it depends on have restarted (design/releases)."""

from __future__ import annotations

from functools import partial

from stackd.engine.slots.canary_state import canary_tasks
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service
from stackd.engine.state.view import View


def restarting_dependencies(view: View, service: Service) -> list[Service]:
    """Return the direct and indirect dependencies for which a service's restart has to wait."""
    if not is_restart_due(view, service):
        return []
    others = reachable(service, partial(dependencies_of, view))
    return [one for one in others if is_restart_due(view, one) or (_was_forced(view, one) and active_rollout(view, one))]


def is_restart_due(view: View, service: Service) -> bool:
    """Return True if a user has restarted a service, and neither its rolling update nor a canary task has begun."""
    if not _was_forced(view, service):
        return False
    if (rollout := view.rollouts.get(service.id)) is not None and rollout.spec_version == service.spec_version:
        return rollout.canary is not None and rollout.canary.has_tasks and not canary_tasks(view, service)
    return any(is_live(task) and task.spec != service.spec for task in view.each_task_of_service(service.id))


def _was_forced(view: View, service: Service) -> bool:
    if service.previous is None or service.iteration or service.stop is not None or service.frozen:
        return False
    old, new = view.specs.get(service.previous.spec), view.specs.get(service.spec)
    return old is not None and new is not None and new.spec.force > old.spec.force
