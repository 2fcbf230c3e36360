"""Recognizes a version that has outlived its monitor period, but has done nothing but crash since (design/061)."""

from __future__ import annotations

from stackd.base.time import Instant, after
from stackd.engine.slots.readiness import is_stable
from stackd.engine.slots.restart_attempts import failure_count
from stackd.engine.slots.slots import Slot, is_live, slots_of
from stackd.engine.state.model import Service
from stackd.engine.state.restart_rules import SHORT_RUN
from stackd.engine.state.view import View

CRASHES_IN_A_LOOP = 2
"""Number of crashes in a row that are no accident."""


def has_only_crashed(view: View, service: Service) -> bool:
    """Return True if every replica has been in a crash loop ever since the service got its version.

    A version that fails later, perhaps because its database is gone, has worked.
    """
    if service.has_worked or service.iteration:
        return False
    live = (task for task in view.each_task_of_service(service.id) if is_live(task) and task.spec == service.spec)
    if any(task.node_id and not task.failures for task in live):
        return False
    slots = [slot for slot in slots_of(view, service).values() if slot.latest.failures]
    return bool(slots) and all(_has_only_crashed_in(view, service, slot) for slot in slots)


def _has_only_crashed_in(view: View, service: Service, slot: Slot) -> bool:
    task = slot.latest
    if failure_count(view, service, task) < CRASHES_IN_A_LOOP or is_stable(view, service, slot, task):
        return False
    has_never_lasted = task.short_runs >= task.failures
    has_crashed_from_the_start = task.failing_since <= after(_rolled_out_at(view, service), SHORT_RUN)
    return has_never_lasted and has_crashed_from_the_start


def _rolled_out_at(view: View, service: Service) -> Instant:
    rollout = view.rollouts.get(service.id)
    if rollout is None:
        return service.created_at
    return rollout.completed_at or rollout.progress_at
