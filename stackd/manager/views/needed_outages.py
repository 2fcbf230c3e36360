"""Finds the needed stacks that are down. Their users fail in any version, so nothing advises a rollback of those. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.time import HOUR, Instant
from stackd.engine.slots.readiness import was_stable
from stackd.engine.slots.routes.request_waits import takes_traffic_on_all_ports
from stackd.engine.slots.slots import is_lost, is_only_silent, slots_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.releases.stack_needs import all_needed_stacks
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import copies_of_service
from stackd.manager.views.replica_counts import desired_task_count

UNMISSED_NS = 24 * HOUR
"""Time after which the outage of a service without data no longer explains its users' failures. It may be an unused tool."""


def needed_stack_down(view: View, stack: str) -> str:
    """Return a stack that `stack` needs, directly or not, and in which a service is down or stopped. Otherwise return ""."""
    return next((service.stack for service in _needed_services(view, stack) if _is_missed(view, service)), "")


def check_needed_step(needed: str) -> str:
    return f"check {needed} first, which its stack needs and where a service is down: `stackd why {needed}`"


def _needed_services(view: View, stack: str) -> Iterator[Service]:
    for name in all_needed_stacks(view, stack):
        yield from (service for service in view.services_of_stack(name) if not (service.iteration or service.removing))


def _is_missed(view: View, service: Service) -> bool:
    since = _down_since(view, service)
    return since is not None and (view.now - since < UNMISSED_NS or bool(copies_of_service(view, service)))


def _down_since(view: View, service: Service) -> Instant | None:
    """Return about when a service went down, or None if it serves or has finished its work."""
    if service.stop is not None:
        return service.stop.at
    if not is_down(view, service):
        return None
    latest = [slot.latest for slot in slots_of(view, service).values()]
    unfinished = [task for task in latest if view.status_of(task.id).state is not TaskState.COMPLETE]
    if latest and not unfinished:
        return None
    return max((task.failing_since or view.status_of(task.id).at for task in unfinished), default=service.updated_at)


def is_down(view: View, service: Service) -> bool:
    """Return True if no task serves, except for a moment between two crashes."""
    if service.stop is not None or not desired_task_count(view, service):
        return False
    reachable = (task for task in view.each_task_of_service(service.id) if not _is_gone(view, task))
    serving = (task for task in reachable if takes_traffic_on_all_ports(view, task))
    return all(task.failures and not was_stable(view, service, task) for task in serving)


def _is_gone(view: View, task: Task) -> bool:
    """Return True if a task is lost with its host. It keeps its traffic all the same while there is no other."""
    status = view.node_statuses.get(task.node_id)
    if status is not None and status.is_unhealthy:  # its agent is connected, so the host is up
        return False
    return is_lost(view, task) and not is_only_silent(view, task.node_id)
