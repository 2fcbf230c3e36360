"""Ranks replicas by how much their service would lose if they stopped.

People often release while a service is broken, so not every replica serves. Updates (`turns`) and scaling down
(`engine.orchestrate.replicated`) take the least fit replicas first, which keeps the working replicas for longest.
"""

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
    """The ranks, from least to most fit."""

    UNPLACEABLE = enum.auto()
    """The task has no node."""
    BROKEN = enum.auto()
    """The task isn't running, and there is no reason to expect that it will."""
    DOUBTFUL = enum.auto()
    """The task is starting and expected to serve, or is unhealthy, or is ready but has yet to show that it lasts."""
    SERVING = enum.auto()
    """The task is ready. After a failure, or with an unproven version, it is also stable."""


def fitness_of(slots: SlotSet, slot: Slot, tasks: Iterable[Task]) -> Fitness:
    """Return the fitness of the best of a slot's `tasks`, and set a timer if time alone will improve it."""
    return max((_task_fitness(slots, slot, task) for task in tasks), default=Fitness.BROKEN)


def _task_fitness(slots: SlotSet, slot: Slot, task: Task) -> Fitness:
    draft = slots.draft
    service = slots.service
    state = draft.status_of(task.id).state
    if is_unplaceable(draft, task):
        return Fitness.UNPLACEABLE
    if is_terminal(state) or slot.is_held(task):
        return Fitness.BROKEN  # ended, or only prepared
    follows_failure = bool(consecutive_failures(draft, slot, task))
    is_trusted = is_proven(draft, service, task) and not follows_failure

    if is_running_and_healthy(draft, task):
        if is_trusted or is_stable(draft, service, slot, task):
            return Fitness.SERVING
        draft.wake(stable_at(draft, service, slot, task), service.id)
        return Fitness.DOUBTFUL

    if state is TaskState.RUNNING:
        return Fitness.DOUBTFUL  # its health check fails
    if is_trusted or _is_restarted_with_proven_version(slots, task):
        return Fitness.DOUBTFUL  # not running yet, but its version is known to work
    # A first attempt may still succeed. But with start-first, a doubtful task would keep running beside its successor, and
    # might hold a lock that the successor needs.
    is_first_attempt = state is TaskState.STARTING and not follows_failure
    if is_first_attempt and not task_starts_first(task, service, active_rollout(draft, service)):
        return Fitness.DOUBTFUL
    return Fitness.BROKEN


def _is_restarted_with_proven_version(slots: SlotSet, task: Task) -> bool:
    """Return True if `containment` has restarted a replica with its old version, because the new version is in doubt."""
    rollout = active_rollout(slots.draft, slots.service)
    if rollout is None or task.created_at <= rollout.started_at:
        return False
    return task.spec != slots.service.spec and is_proven(slots.draft, slots.service, task)
