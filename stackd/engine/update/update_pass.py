"""The turns of a rolling update: which replicas switch to their new task, and which get one in advance (semantics 8)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain

from stackd.base.time import Instant, after
from stackd.engine.slots.restart_attempts import attempts_so_far
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import is_running, is_unplaceable
from stackd.engine.state.draft import Draft
from stackd.engine.state.fixed_addresses import needs_address_of
from stackd.engine.state.model import Task
from stackd.engine.state.persistent_volumes import persistent_volumes
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import View
from stackd.engine.update.early_checks import batch_size
from stackd.engine.update.fitness import Fitness
from stackd.engine.update.rollout import progress_deadline, put_rollout
from stackd.engine.update.rollout_messages import describe_completion
from stackd.engine.update.update_slots import (
    END_OF_SLOTS,
    PREEMPTION_DELAY_NS,
    UpdateSlot,
)
from stackd.spec.stack import REPLICAS_MAX, TaskSpec, UpdateConfig, UpdateOrder

LOOKAHEAD_MAX = 4
"""Maximum number of replacement tasks that a rolling update creates ahead of their turn: enough to hide an image pull, yet few
enough that a bad image costs little.
"""


class UpdatePass:
    """One run of the rolling updater for a service. It decides which replicas switch to their new task now, and which get one
    created in advance.

    If only some replica slots are being reconciled, the others are loaded on demand from the update's saved position. The
    result is the same as with all slots loaded.
    """

    def __init__(self, slots: SlotSet, rollout: Rollout) -> None:
        self._slots = slots
        self._draft = slots.draft
        self._service = slots.service
        self._rollout = rollout
        self._config = update_config_of(slots.service, rollout)
        self._is_full_pass = slots.scope is None
        self._keeps_data = bool(persistent_volumes(slots.wanted.spec))

    def run(self, update_slots: list[UpdateSlot], todo: list[UpdateSlot], unseen: Iterator[UpdateSlot]) -> bool:
        """Advance the rolling update as far as its parallelism and delay allow: stop old tasks, start new ones, and create the
        next ones in advance. Return False if the update may be complete, but all replica slots must be loaded to confirm it.
        """
        draft, config = self._draft, self._config
        self._adopt_prepared(update_slots)
        moving = sum(update_slot.moving for update_slot in update_slots)
        stranded = [update_slot.new for update_slot in update_slots if update_slot.stranded and update_slot.new]
        if not todo and not moving and (not stranded or self._may_run_anywhere(update_slots)):
            first = next(unseen, None)
            if first is None:
                if self._is_full_pass:
                    for task in stranded:
                        self._slots.change(task, replaces="", order=None)
                    _complete(draft, put_rollout(draft, self._rollout, done=self._rollout.done + len(stranded)), config)
                return self._is_full_pass
            unseen = chain((first,), unseen)
        self._rollout = put_rollout(draft, self._rollout, monitor_until=Instant(0))
        delays = [at for at in self._rollout.not_before if at > draft.now]
        for at in (*delays, progress_deadline(draft, self._rollout, config)):
            draft.wake(at, self._service.id)
        parallelism = config.parallelism or REPLICAS_MAX
        free = batch_size(draft, self._rollout, parallelism, moving) - moving - len(delays)
        waiting = [update_slot for update_slot in todo if not update_slot.moving]
        later = self._start_slots(sorted(waiting, key=lambda update_slot: (update_slot.fitness, update_slot.slot.key)), free)
        free -= len(waiting) - len(later)
        limit = max(free, 0) + (LOOKAHEAD_MAX if self._rollout.awaits_proof else min(parallelism, LOOKAHEAD_MAX))
        if waits := [
            update_slot.new
            for update_slot in update_slots
            if update_slot.new and _waits_for_its_node(draft, update_slot, update_slot.new)
        ]:
            limit = 0  # prepared tasks could take the ports or memory that the waiting tasks need
            self._preempt_prepared([task for task in waits if not task.node_id], later)
        self._prepare_ahead(later, unseen, limit)
        if self._is_full_pass:
            put_rollout(
                draft, self._rollout, last_slot=max((update_slot.slot.key[0] for update_slot in update_slots), default=0)
            )
        return True

    def _may_run_anywhere(self, update_slots: Iterable[UpdateSlot]) -> bool:
        """Return False if all slots are loaded and none runs the new spec. An update that has found no node at all stalls."""
        return not self._is_full_pass or any(one.new is not None and is_running(self._draft, one.new) for one in update_slots)

    def _adopt_prepared(self, update_slots: Iterable[UpdateSlot]) -> None:
        """Take over the replacement tasks that an earlier rolling update created in advance, so that their failures count
        toward the current update.

        A task created for a stop-first update may rely on the old task's reserved resources. If the update is now start-first,
        that task is removed and a new one is scheduled.
        """
        for update_slot in update_slots:
            new = update_slot.new
            if new is None or not (update_slot.held and new.replaces) or new.rollout == self._rollout.generation:
                continue
            beside = update_slot.up and _order_of(self._config, new) is UpdateOrder.START_FIRST
            if beside and new.node_id == update_slot.old[-1].node_id:
                self._slots.remove(new, "prepared for stop-first, but the update is now start-first")
                update_slot.new = None
            else:
                update_slot.new = self._slots.change(new, "reused by a newer update", rollout=self._rollout.generation)

    def _start_slots(self, waiting: list[UpdateSlot], free: int) -> list[UpdateSlot]:
        """Start replacing the tasks of up to `free` of the replicas that wait for their turn in a rolling update. Return the
        replicas that must keep waiting.

        A replica without a node needs no turn. One that may not be serving holds its turn until its new task is prepared, so
        that a serving replica doesn't overtake it. If that task finds no node, the replica gives up its turn, but no other one
        gets a task in its place: each would only show after scheduling that it has no node either.
        """
        later: list[UpdateSlot] = []
        unplaceable = 0
        for update_slot in self._draft.budgeted(self._service.id, waiting):
            has_turn = free > 0 or update_slot.fitness is Fitness.UNPLACEABLE
            if has_turn and _may_start_slot(self._draft, self._config, update_slot, self._slots.wanted.spec):
                self._start_slot(update_slot)
                free -= 1
                continue
            later.append(update_slot)
            if has_turn and update_slot.fitness is Fitness.DOUBTFUL:
                if update_slot.new is None and unplaceable < free:
                    update_slot.new = self._create_new_task(update_slot)
                if (new := update_slot.new) is not None and is_unplaceable(self._draft, new):
                    unplaceable += 1
                elif new is None or new.gate is None:
                    free -= 1
        return later

    def _start_slot(self, update_slot: UpdateSlot) -> None:
        slots = self._slots
        new = update_slot.new = (
            self._adopt_task(update_slot.new, update_slot.old)
            if update_slot.new is not None
            else self._create_new_task(update_slot)
        )
        update_slot.moving = True
        if is_unplaceable(self._draft, new):  # it may be stranded at once, and no report or scheduling would follow
            self._draft.more[self._service.id] = None
        if update_slot.up and _order_of(self._config, new) is UpdateOrder.START_FIRST:
            slots.release(new, "started by the update")
            return
        for task in update_slot.old:
            slots.stop(task, "replaced by the update")
        slots.start(new, "started by the update")

    def _adopt_task(self, new: Task, old: Sequence[Task]) -> Task:
        """Return the replica's task that has the desired spec, after marking it as the replacement of the `old` tasks if it was
        not created as one. This happens when an existing task that never ran matches the spec again.
        """
        if new.replaces or not old:
            return new
        generation = self._rollout.generation
        return self._slots.change(new, "reused by the update", replaces=old[-1].id, rollout=generation)

    def _preempt_prepared(self, unscheduled: Sequence[Task], later: Iterable[UpdateSlot]) -> None:
        """Cancel replacement tasks that were created ahead of their turn in a rolling update, to free their reserved resources
        for a task that has found no node for PREEMPTION_DELAY_NS. Otherwise each would wait for the other.
        """
        if not unscheduled:
            return
        due = after(min(task.created_at for task in unscheduled), PREEMPTION_DELAY_NS)
        if due > self._draft.now:
            self._draft.wake(due, self._service.id)
            return
        for update_slot in later:
            if (
                update_slot.held
                and update_slot.serves
                and update_slot.new is not None
                and not _has_ended(self._draft, update_slot.new)
            ):
                self._slots.remove(update_slot.new, "removed to free resources for a task that is waiting for a node")
                update_slot.new = None

    def _prepare_ahead(self, later: list[UpdateSlot], unseen: Iterator[UpdateSlot], limit: int) -> None:
        """Create replacement tasks in advance for the next replicas of a rolling update, until `limit` are waiting, so that
        their nodes can pull the image early. Save the first replica that has none as the update's position.

        A replica that doesn't serve has priority, so while one remains, the next run scans all replicas.
        """
        generation = self._rollout.generation
        prepared = sum(
            update_slot.held and update_slot.new is not None and update_slot.new.rollout == generation for update_slot in later
        )
        without = sorted(
            (update_slot for update_slot in later if update_slot.new is None), key=lambda update_slot: update_slot.slot.key
        )
        left = None
        for update_slot in self._draft.budgeted(
            self._service.id, merge(without, unseen, key=lambda update_slot: update_slot.slot.key)
        ):
            if not update_slot.up:
                left = left or update_slot
            elif prepared < limit:
                update_slot.new = self._create_new_task(update_slot)
                prepared += 1
            else:
                left = left or update_slot
                break
        self._rollout = put_rollout(
            self._draft,
            self._rollout,
            cursor=left.slot.key if left is not None else END_OF_SLOTS,
            sweep=self._draft.full or any(one is not None and one.new is None and not one.serves for one in (*without, left)),
        )

    def _create_new_task(self, update_slot: UpdateSlot) -> Task:
        replaced = update_slot.old[-1] if update_slot.old else update_slot.slot.latest
        return self._slots.create_task(
            update_slot.slot.key,
            "the service has changed",
            held=True,
            rollout=self._rollout.generation,
            replaces=replaced.id,
            restarts=attempts_so_far(self._draft, self._service, update_slot.slot),
            order=UpdateOrder.STOP_FIRST if self._keeps_data else None,
        )


def _has_ended(view: View, task: Task) -> bool:
    return is_terminal(view.status_of(task.id).state)


def _order_of(config: UpdateConfig, new: Task) -> UpdateOrder:
    return new.order or config.order


def _waits_for_its_node(view: View, update_slot: UpdateSlot, new: Task) -> bool:
    """Return True if a replica is down during a rolling update, and its new task may start but no node has accepted it yet."""
    return update_slot.moving and not update_slot.up and view.status_of(new.id).state <= TaskState.ASSIGNED


def _may_start_slot(view: View, config: UpdateConfig, update_slot: UpdateSlot, spec: TaskSpec) -> bool:
    """Return True if a rolling update may now switch this replica from its old task to the new one.

    The new task must be READY for stop-first, or accepted by its node for start-first. A replica without a running old task has
    nothing to lose and need not wait.
    """
    new = update_slot.new
    if new is not None and new.gate is not None and new.gate.not_before > view.now:
        return False
    if not update_slot.up or needs_address_of(spec, update_slot.old):
        return True
    if new is None:
        return False
    state = view.status_of(new.id).state
    if _order_of(config, new) is UpdateOrder.START_FIRST:
        return state > TaskState.ASSIGNED
    return state is TaskState.READY


def _complete(draft: Draft, rollout: Rollout, config: UpdateConfig) -> None:
    """Mark a rolling update that has replaced all tasks as completed, once its `monitor` period has passed."""
    until = rollout.monitor_until
    if config.monitor_ns and not until:
        until = after(draft.now, config.monitor_ns)
        rollout = put_rollout(draft, rollout, monitor_until=until)
    if until > draft.now:
        draft.wake(until, rollout.service_id)
        return
    rolled_back = rollout.state is RolloutState.ROLLBACK_STARTED
    put_rollout(
        draft,
        rollout,
        state=RolloutState.ROLLBACK_COMPLETED if rolled_back else RolloutState.COMPLETED,
        completed_at=draft.now,
        message=describe_completion(rollout),
    )
