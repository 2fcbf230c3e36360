"""Helpers shared by all orchestrators for creating a task in an empty replica slot, and for removing a slot's tasks."""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.engine.slots.restart_attempts import attempts_after
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, still_stopping
from stackd.engine.state.dirty import SlotKey
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import SELF_TERMINATED
from stackd.engine.update.containment import for_empty_slot
from stackd.engine.update.first_start import for_needed_member, waits_for_first_batch

UNPLACED_MAX = 1_000
"""Maximum number of unscheduled tasks per service.

More tasks would only wait as well, and all pending tasks are scanned whenever capacity is freed. The limit exceeds what one
Raft log entry can create, so tasks that can be scheduled immediately are never delayed.
"""


def pending_task_budget(slots: SlotSet) -> int:
    """Return how many more tasks the service may create before it reaches the limit of unscheduled tasks.

    The scheduler triggers the creation of the rest once pending tasks have found a node.
    """
    return max(0, UNPLACED_MAX - slots.draft.number_unplaced(slots.service.id))


def fill_slot(slots: SlotSet, key: SlotKey) -> None:
    """Create a task in a replica slot that has none that should be running.

    The task inherits the slot's restart count if the spec is unchanged, and waits for any task that is still stopping there. If
    the previous task had an outdated spec, the new one counts as part of the rolling update in progress.
    """
    if waits_for_first_batch(slots, key):
        if (earlier := for_needed_member(slots, key)) is None:
            slots.awaits_proof = True
            return
        slots = earlier
    slot = slots.get(key) or slots.open(key)
    slots = for_empty_slot(slots, slot)
    draft, service = slots.draft, slots.service
    if not slot.tasks:
        slots.create_task(key, "the slot is empty")
        draft.opened.add((service.id, *key))
        return
    latest, reason = slot.latest, "the slot has no live task"
    same = latest.spec == service.spec and latest.iteration == service.iteration
    rollout = None if same else active_rollout(draft, service)
    is_held = still_stopping(draft, slot) is not None
    task = slots.create_task(
        key,
        reason,
        held=is_held,
        restarts=_attempts(slots, latest) if same else (),
        rollout=rollout.generation if rollout is not None else 0,
        replaces=latest.id if rollout is not None else None,
    )
    if is_held:
        slots.start(task, reason)


def _attempts(slots: SlotSet, before: Task) -> tuple[Instant, ...]:
    """Return the restart timestamps that a new task inherits from its predecessor `before`, adding one if that task ended by
    itself.
    """
    ended = slots.draft.status_of(before.id).state in SELF_TERMINATED
    return attempts_after(slots.draft, slots.service, before) if ended else before.restarts


def empty_slot(slots: SlotSet, slot: Slot, reason: str) -> None:
    """Stop all tasks of a replica slot that the service no longer needs, and mark their records for removal."""
    for task in slots.draft.tasks_in_slots(slots.service.id, {slot.key}):  # including a hidden canary task
        slots.remove(task, reason)
