"""The rolling updater's read-only view of each replica slot: the new task, the old tasks, and whether the slot needs updating
(semantics 8.2).

A rolling update of thousands of slots cannot scan them all on every status report, so it saves its position and continues from
there.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Duration, after
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, accepts_tasks, is_finished, is_live, is_unplaceable, never_started
from stackd.engine.slots.task_moves import is_move_replacement
from stackd.engine.state.dirty import GLOBAL_MODES, SlotKey
from stackd.engine.state.model import Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import SELF_TERMINATED, TaskState
from stackd.engine.state.view import SLOTS_PER_BLOCK
from stackd.engine.update.fitness import Fitness, fitness_of
from stackd.engine.update.probation import probation_end

END_OF_SLOTS: SlotKey = (2**31, NodeId(""))
"""Saved position of a rolling update that has passed all replica slots. It sorts after every real slot number."""

PREEMPTION_DELAY_NS = Duration(10 * SECOND)
"""Time that a replica with no running task waits for a node during a rolling update. After that, replacement tasks created in
advance for other replicas are cancelled to free their resources.

It is longer than a task takes to stop, so that capacity which is about to be freed is used first.
"""


@dataclass(slots=True)
class UpdateSlot:
    """The progress of one replica slot in a rolling update.

    `new` is the active task with the desired spec, if any, and `old` the other active tasks. `fitness` is that of the
    old tasks. `clean_end` is True if the last task had the desired spec and needs no restart. `moving` is True if the
    new task was allowed to start but is not running yet, or has not run long enough for the old task to be stopped.
    `stranded` is True instead if it has no node, and the update goes on without it.
    """

    slot: Slot
    new: Task | None
    old: list[Task]
    fitness: Fitness
    clean_end: bool
    moving: bool
    stranded: bool

    @property
    def up(self) -> bool:
        """Return True if an old task is worth keeping until the new one is ready."""
        return self.fitness >= Fitness.DOUBTFUL

    @property
    def serves(self) -> bool:
        return self.fitness is Fitness.SERVING

    @property
    def dirty(self) -> bool:
        return bool(self.old) or (self.new is None and not self.clean_end)

    @property
    def held(self) -> bool:
        """Return True if the replica's new task was created ahead of its turn and is waiting for the rolling updater to start
        it.
        """
        return self.new is not None and self.slot.is_held(self.new)


def update_slot_of(slots: SlotSet, slot: Slot) -> UpdateSlot | None:
    """Return a replica slot's progress in a rolling update: its old and new tasks. Return None if the slot is empty, or if its
    node accepts no tasks of this global service.
    """
    view, wanted, live = slots.draft, slots.wanted, slot.live
    if not (live or is_finished(view, slot)) or not accepts_tasks(view, slots.service, wanted.spec, slot.key):
        return None
    clean = {task.id: task for task in live if wanted.is_up_to_date(task)}
    movers = {task.id for task in clean.values() if is_move_replacement(task) and task.replaces in clean}
    new = max(clean.values(), key=lambda task: (task.desired, view.status_of(task.id).state), default=None)
    old = [task for task in live if task is not new and task.id not in movers]
    clean_end = not live and wanted.is_up_to_date(slot.latest)
    stranded = new is not None and not old and _is_stranded(slots, slot, new)
    moving = not stranded and _is_in_transition(slots, slot)
    return UpdateSlot(slot, new, old, fitness_of(slots, slot, old), clean_end, moving, stranded)


def _is_stranded(slots: SlotSet, slot: Slot, new: Task) -> bool:
    """Return True if a replica's new task has no node, and the update isn't the reason: the replica had none before or was
    displaced from it, or cancelling the prepared tasks hasn't helped.
    """
    draft = slots.draft
    if not new.replaces or not is_unplaceable(draft, new):
        return False
    before = next((task for task in reversed(slot.tasks) if task.desired is TaskState.SHUTDOWN), None)
    if before is None or before.is_displaced or not before.node_id or never_started(draft, before):
        return True
    due = after(new.created_at, Duration(2 * PREEMPTION_DELAY_NS))
    draft.wake(due, slots.service.id)
    return due <= draft.now


def needs_update(slots: SlotSet, update_slot: UpdateSlot) -> bool:
    """Return True if a rolling update still has to replace the task of this replica.

    A replica keeps its old task if the new task failed and the restart policy allows no further attempt.
    """
    return update_slot.dirty and not _is_given_up(slots, update_slot)


def _is_given_up(slots: SlotSet, update_slot: UpdateSlot) -> bool:
    latest = update_slot.slot.latest
    return bool(
        update_slot.old
        and update_slot.new is None
        and not is_live(latest)
        and slots.wanted.is_up_to_date(latest)
        and slots.draft.status_of(latest.id).state in SELF_TERMINATED
        and not may_restart(slots.draft, latest)
    )


def _is_in_transition(slots: SlotSet, slot: Slot) -> bool:
    """Return True if a replica counts against a rolling update's parallelism: its new task has been allowed to start, but is
    not running yet or has not run long enough for the old task to be stopped.

    A task of an update that a newer one has superseded counts only on probation. Before that it is simply replaced.
    """
    view, wanted = slots.draft, slots.wanted
    for task in slot.live:
        if not is_move_replacement(task) and probation_end(view, slots.service, slot, task):
            return True
        state = view.status_of(task.id).state
        released = task.replaces and not slot.is_held(task) and state < TaskState.RUNNING
        if released and wanted.is_up_to_date(task):
            return True
    return False


def upcoming_slots(slots: SlotSet, rollout: Rollout) -> Iterator[UpdateSlot]:
    """Yield the slots that still need updating, from the rolling update's saved position on, except those already being
    reconciled.
    """
    known = {slot.key for slot in slots}
    for slot in _slots_from(slots, rollout):
        if slot.key >= rollout.cursor and slot.key not in known:
            update_slot = update_slot_of(slots, slot)
            if update_slot is not None and needs_update(slots, update_slot):
                yield update_slot


def _slots_from(slots: SlotSet, rollout: Rollout) -> Iterator[Slot]:
    """Yield the service's slots in key order, starting at or shortly before the position that the rolling update has
    reached.
    """
    view, service = slots.draft, slots.service
    if rollout.cursor >= END_OF_SLOTS:
        return
    if service.settings.mode in GLOBAL_MODES:
        for node in view.nodes_from(rollout.cursor[1]):
            yield from slots.group_by_slot(view.tasks_in_slots(service.id, {(0, node.id)})).values()
        return
    for block in range(rollout.cursor[0] // SLOTS_PER_BLOCK, rollout.last_slot // SLOTS_PER_BLOCK + 1):
        yield from slots.group_by_slot(view.tasks_in_block(service.id, block)).values()
