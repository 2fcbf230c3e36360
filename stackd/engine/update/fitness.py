"""A replica's contribution to its service. Updates and scaling down take the replicas that contribute least first."""

from __future__ import annotations

import enum
from collections.abc import Iterable

from stackd.engine.slots.readiness import consecutive_failures, is_proven, is_running_and_healthy, is_stable, stable_at
from stackd.engine.slots.replacement_order import task_starts_first
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_unplaceable
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState, is_terminal


class Fitness(enum.IntEnum):
    UNPLACEABLE = enum.auto()
    BROKEN = enum.auto()
    """Not running, and there is no reason to expect that it will."""
    DOUBTFUL = enum.auto()
    """Starting and expected to serve, unhealthy, or not stable yet after a failure or with an unproven version."""
    SERVING = enum.auto()


def fitness_of(slots: SlotSet, slot: Slot, tasks: Iterable[Task]) -> Fitness:
    """Return the fitness of the best of a slot's `tasks`, and set a timer if time alone will improve it."""
    return max((_task_fitness(slots, slot, task) for task in tasks), default=Fitness.BROKEN)


def _task_fitness(slots: SlotSet, slot: Slot, task: Task) -> Fitness:
    draft, service = slots.draft, slots.service
    state = draft.status_of(task.id).state
    if is_unplaceable(draft, task):
        return Fitness.UNPLACEABLE
    if is_terminal(state) or slot.is_held(task):
        return Fitness.BROKEN
    has_failed = bool(consecutive_failures(draft, slot, task))
    is_trusted = is_proven(draft, service, task) and not has_failed
    if not is_running_and_healthy(draft, task):
        is_first_attempt = state is TaskState.STARTING and not has_failed and _stops_first(slots, task)
        may_serve = is_trusted or is_first_attempt or state is TaskState.RUNNING or _is_kept_back(slots, task)
        return Fitness.DOUBTFUL if may_serve else Fitness.BROKEN
    if is_trusted or is_stable(draft, service, slot, task):
        return Fitness.SERVING
    draft.wake(stable_at(draft, service, slot, task), service.id)
    return Fitness.DOUBTFUL


def _stops_first(slots: SlotSet, task: Task) -> bool:
    """Return True if a task is replaced stop-first. Otherwise it would run beside its successor, and might hold its lock."""
    return not task_starts_first(task, slots.service, active_rollout(slots.draft, slots.service))


def _is_kept_back(slots: SlotSet, task: Task) -> bool:
    """Return True if `containment` has restarted a replica with its proven version, because the new one is in doubt."""
    draft, service = slots.draft, slots.service
    rollout = active_rollout(draft, service)
    is_restarted = rollout is not None and task.created_at > rollout.started_at
    return is_restarted and task.spec != service.spec and is_proven(draft, service, task)
