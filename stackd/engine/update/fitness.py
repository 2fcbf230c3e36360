"""A replica's contribution to its service. Updates and scaling down take the replicas that contribute least first."""

from __future__ import annotations

import enum
from collections.abc import Iterable

from stackd.engine.slots.readiness import consecutive_failures, is_proven, is_ready, stable_at
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_unplaceable
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import TaskState, is_terminal


class Fitness(enum.IntEnum):
    UNPLACEABLE = enum.auto()
    BROKEN = enum.auto()
    """Not running, and there is no reason to expect that it will."""
    DOUBTFUL = enum.auto()
    """Starting with a proven version, unhealthy, or not stable yet after a failure or with an unproven version."""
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
    is_trusted = is_proven(draft, service, task) and not consecutive_failures(draft, slot, task)
    if not is_ready(draft, task):
        return Fitness.DOUBTFUL if is_trusted or state is TaskState.RUNNING else Fitness.BROKEN
    if is_trusted or (stable := stable_at(draft, service, slot, task)) <= draft.now:
        return Fitness.SERVING
    draft.wake(stable, service.id)
    return Fitness.DOUBTFUL
