"""Filling and emptying one slot: what all orchestrators do."""

from __future__ import annotations

from stackd.base.time import Instant
from stackd.engine.slots.attempts import attempts_after
from stackd.engine.slots.rollout import active_rollout
from stackd.engine.slots.slots import Slot, still_stopping
from stackd.engine.slots.tasks import Slots
from stackd.engine.state.dirty import SlotKey
from stackd.engine.state.model import Task
from stackd.engine.state.taskstate import BY_ITSELF

UNPLACED_MAX = 1_000
"""Tasks of one service that may be without a node. While so many are, more of them would only wait as well, and every decision
that frees room looks at all that wait. It is more than one entry makes, so what finds its place at once is never held up."""


def room_to_wait(slots: Slots) -> int:
    """How many more tasks of the service may be made. When some that wait have found a node, the others are made
    (`assign`)."""
    return max(0, UNPLACED_MAX - slots.draft.number_unplaced(slots.service.id))


def fill_slot(slots: Slots, key: SlotKey) -> None:
    """Make a task for a slot that is at hand and has no live one. The attempts of what was there count on under the same spec,
    a task that is still stopping there is waited for, and if what was there had another spec than the one that is being rolled
    out, the slot is part of that rollout."""
    draft, service = slots.draft, slots.service
    slot = slots.get(key) or slots.open(key)
    if not slot.tasks:
        slots.make(key, "the slot is empty")
        draft.opened.add((service.id, *key))
        return
    latest, reason = slot.latest, "the slot has no task that should run"
    same = latest.spec == service.spec and latest.iteration == service.iteration
    rollout = None if same else active_rollout(draft, service)
    is_held = still_stopping(draft, slot) is not None
    task = slots.make(
        key,
        reason,
        held=is_held,
        restarts=_attempts(slots, latest) if same else (),
        rollout=rollout.generation if rollout is not None else 0,
        replaces=latest.id if rollout is not None else None,
    )
    if is_held:
        slots.start(task, reason)


def _attempts(slots: Slots, before: Task) -> tuple[Instant, ...]:
    """The restarts that count; to follow a task that has ended by itself is one more."""
    ended = slots.draft.status_of(before.id).state in BY_ITSELF
    return attempts_after(slots.draft, slots.service, before) if ended else before.restarts


def empty_slot(slots: Slots, slot: Slot, reason: str) -> None:
    """Remove all tasks of a slot that is not wanted, with their records."""
    for task in list(slot.tasks):
        slots.remove(task, reason)
