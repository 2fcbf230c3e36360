"""Withdraws the traffic of unhealthy tasks that `x-stackd.unhealthy: keep` leaves running (design/volumes)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.slots.readiness import is_running_and_healthy
from stackd.engine.slots.slots import is_live, is_running
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.spec.stack import WhenUnhealthy


def withdraw_unhealthy(draft: Draft, service: Service) -> None:
    """Withdraw a service's unhealthy tasks while it has a healthy one. If all fail, the cause is likely to be elsewhere, and
    they can still answer some requests.
    """
    rows = (draft.specs.get(one.spec) for one in (service, service.previous, *service.outgoing) if one is not None)
    if not (keeping := {row.digest for row in rows if row is not None and row.spec.unhealthy is WhenUnhealthy.KEEP}):
        return
    running = [task for task in draft.tasks_of_service(service.id) if is_live(task) and is_running(draft, task)]
    has_healthy = any(is_running_and_healthy(draft, task) for task in running)
    for task in running:
        is_withdrawn = has_healthy and task.spec in keeping and not is_running_and_healthy(draft, task)
        if is_withdrawn is not task.is_withdrawn:
            draft.put(replace(task, is_withdrawn=is_withdrawn))
