"""Finds the broken service behind one that only passes on its errors, such as a proxy. No I/O."""

from __future__ import annotations

from stackd.engine.slots.crash_loops import find_crash_loop
from stackd.engine.slots.health import DEGRADED, FAILED, service_condition
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.slots.readiness import is_running_and_healthy
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.manager.views.impact import find_shortfall


def tiers_behind(view: View, service: Service) -> list[Service]:
    """Return the long-running services that a service depends on, directly or not, nearest first."""
    found = reachable(service, lambda dependent: dependencies_of(view, dependent))
    return [tier for tier in found if not tier.iteration]


def find_broken_tier(view: View, service: Service) -> Service | None:
    """Return the innermost broken service that a service depends on, or None."""
    broken = [tier for tier in tiers_behind(view, service) if _is_broken(view, tier)]
    names = {tier.name for tier in broken}
    for tier in broken:
        if names.isdisjoint(inner.name for inner in tiers_behind(view, tier)):
            return tier
    return None


def find_broken_neighbours(view: View, service: Service) -> list[Service]:
    """Return the other broken services of a stack. Many files don't say which of them a proxy needs."""
    others = (other for other in view.services_of_stack(service.stack) if other.id != service.id)
    return [other for other in others if not (other.iteration or other.removing) and _is_broken(view, other)]


def _is_broken(view: View, service: Service) -> bool:
    """Return True if a service can't answer. A failed update beside a task that still serves doesn't count."""
    if service.stop is not None or find_crash_loop(view, service) is not None:
        return True
    shortfall = find_shortfall(view, service)
    if shortfall is not None and shortfall.is_outage:
        return True
    condition = service_condition(view, service)
    if condition is None or condition.health not in (DEGRADED, FAILED):
        return False
    ready = (task for task in view.each_task_of_service(service.id) if is_live(task) and is_running_and_healthy(view, task))
    return all(task.failures for task in ready)
