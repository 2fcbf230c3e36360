"""Restart and failure counts that a new task inherits from the earlier tasks in its slot."""

from __future__ import annotations

from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.slots.ordering.recovery_order import is_failure_excused
from stackd.engine.slots.restart_policy import restart_policy_of
from stackd.engine.slots.slots import Slot
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.restart_rules import count_short_runs, counted_restarts, has_run_steadily, restart_delay
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.view import View

BOOT_TIME = Duration(5 * SECOND)
"""The part of a restart delay that counts as over once a host has booted (design/releases)."""

DEPENDENCY_RETRY_TIME = Duration(10 * SECOND)
"""The limit of a growing restart delay after an excused failure, so that a service follows its dependency soon."""


def failure_count(view: View, service: Service, task: Task) -> int:
    """Return the number of failed tasks of the service's current spec in the slot, including `task`."""
    return task.failures + view.status_of(task.id).has_failed if task.spec == service.spec else 0


def short_runs_after(view: View, service: Service, task: Task) -> int:
    """Return the length of the crash loop that the replacement of `task` inherits. A spec change ends it."""
    return count_short_runs(task.short_runs, view.status_of(task.id)) if task.spec == service.spec else 0


def delay_after(view: View, service: Service, task: Task) -> Duration:
    """Return how long the replacement of `task` waits before it starts."""
    status = view.status_of(task.id)
    may_lack_network = status.is_interrupted and bool(task.network_task)  # that task's end may not be reported yet
    is_steady = has_run_steadily(status, follows_crash=task.failures > 0 or task.short_runs > 0)
    if service.settings.restarts_at_once and is_steady and not may_lack_network:
        return Duration(0)
    limit = service.settings.max_restart_delay_ns
    if is_failure_excused(view, service, task):
        limit = min(limit, DEPENDENCY_RETRY_TIME)
    delay = restart_delay(restart_policy_of(view, task), limit, short_runs_after(view, service, task))
    if status.was_found_interrupted and not may_lack_network:
        return Duration(max(0, delay - BOOT_TIME))
    return delay


def attempts_after(view: View, service: Service, task: Task) -> tuple[Instant, ...]:
    """Return the restart timestamps, including now, that count toward `max_attempts` for the replacement of `task`. A spec
    change resets them, and planned work, a host's shutdown or an unhealthy dependency adds none.
    """
    if task.spec != service.spec:
        return ()
    if task.is_displaced or view.status_of(task.id).is_interrupted or is_failure_excused(view, service, task):
        return task.restarts
    return counted_restarts(restart_policy_of(view, task), (*task.restarts, view.now), view.now)


def attempts_so_far(view: View, service: Service, slot: Slot) -> tuple[Instant, ...]:
    """Return the restart times that count toward `max_attempts` for a rolling update's next task in a replica slot. They carry
    over from the update's last task that ended there.
    """
    last = last_attempt(view, service, slot)
    return attempts_after(view, service, last) if last is not None else ()


def last_attempt(view: View, service: Service, slot: Slot) -> Task | None:
    """Return the last task that the current rolling update created in a replica slot and that ended by itself, or None."""
    rollout = view.rollouts.get(service.id)
    if rollout is None or rollout.spec_version != service.spec_version:
        return None
    ended = [task for task in slot.tasks if task.rollout == rollout.generation and task.desired is TaskState.SHUTDOWN]
    return next((task for task in reversed(ended) if view.status_of(task.id).state in SELF_TERMINATED), None)
