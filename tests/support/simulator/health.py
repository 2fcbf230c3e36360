"""Invariant check that a service reported as healthy has the desired number of tasks. Tasks are counted from the stored
records, independently of the code that judges health.
"""

from __future__ import annotations

from collections.abc import Callable

from stackd.engine.slots.health import HEALTHY, service_condition
from stackd.engine.slots.slots import node_matches
from stackd.engine.state.model import Service
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.manager.views.services.health import reported_health
from stackd.spec.stack import ServiceMode

CHECK_ENTRIES = 16
"""Number of Raft log entries between two checks of all services."""


class HealthChecker:
    """Passes to `report` each service that is reported as healthy while it lacks tasks."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report

    def observe(self, _past: View, present: View, changes: Changes) -> None:
        for service in present.services.values() if changes.index % CHECK_ENTRIES == 0 else ():
            missing = missing_tasks(present, service)
            if missing and reported_health(present, service, service_condition(present, service))[0] == HEALTHY:
                self._report(f"{service.name} is reported as healthy, but lacks {missing} of its tasks")


def missing_tasks(view: View, service: Service) -> int:
    """Return the number of a service's slots in which no task runs and none has completed by itself. For a job, return 0."""
    row = view.specs.get(service.spec)
    if service.iteration or service.removing or row is None:
        return 0
    is_global = service.settings.mode is ServiceMode.GLOBAL
    filled: set[object] = set()
    for task in view.tasks_of_service(service.id):
        state, node = view.status_of(task.id).state, view.node_statuses.get(task.node_id)
        runs = state is TaskState.RUNNING and node is not None and node.state is not NodeState.DOWN
        if (runs and task.desired is TaskState.RUNNING) or state is TaskState.COMPLETE:
            filled.add(task.node_id if is_global else task.slot)
    if not is_global:
        return max(0, service.settings.replicas - len(filled))
    matching = [status for status in view.node_statuses.values() if node_matches(view, row.spec, status.id)]
    active = {node.id for node in view.nodes.values() if node.availability is Availability.ACTIVE}
    wanted = {status.id for status in matching if status.state is NodeState.READY and status.id in active}
    return len(wanted - filled) if wanted or filled else len(matching)
