"""The rolling updater (semantics 8). It is level-triggered: each step is derived from the current state of the slots.

Deliberate differences from SwarmKit:

- The new tasks of the next slots are created ahead and held at READY, so image pulls overlap with the rollout.
- A running old task is stopped only when its replacement is READY. A task that cannot be prepared or placed causes no downtime.
- Everything that a status report enables happens in the same decision, without polling or pauses.
- A start-first task is released once its node has accepted it. If it can never fit beside the old task, the scheduler switches
  its slot to stop-first.

A slot is *in transition* while its new task is released but not yet running, or on probation. At most `parallelism` slots are
in transition or in their update delay. Broken tasks usually fail immediately, so each slot also waits out the start of its
monitor period. A broken image thus affects only `parallelism` tasks.

Replicas that don't serve go first (semantics 8.1), so further broken releases reuse the replicas that the first has cost.

A new spec during an update needs no special handling: tasks that match it count as done.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain, islice

from stackd.base.time import Instant, after
from stackd.engine.slots.canary_state import describe_verdict
from stackd.engine.slots.containment import for_empty_slot
from stackd.engine.slots.early_checks import batch_size, with_proof
from stackd.engine.slots.fill import fill_slot
from stackd.engine.slots.fitness import Fitness, fitness_of
from stackd.engine.slots.health import explain_rollout_delay
from stackd.engine.slots.probation import EARLY_FAILURE_WINDOW, probation_end
from stackd.engine.slots.restart_attempts import attempts_so_far
from stackd.engine.slots.rollout import (
    current_rollout,
    describe_blocking_task,
    open_rollout,
    progress_deadline,
    put_rollout,
    update_config_of,
)
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, is_unplaceable
from stackd.engine.slots.task_moves import is_move_replacement
from stackd.engine.slots.update_slots import (
    END_OF_SLOTS,
    PREEMPTION_DELAY_NS,
    UpdateSlot,
    needs_update,
    upcoming_slots,
    update_slot_of,
)
from stackd.engine.slots.versions import has_lasted
from stackd.engine.state.canary import CanaryPhase, CanaryVerdict
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.fixed_addresses import needs_address_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.persistent_volumes import persistent_volumes
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import ACTIVE, PAUSED, RolloutState
from stackd.engine.state.view import View
from stackd.spec.stack import REPLICAS_MAX, TaskSpec, UpdateConfig, UpdateOrder

LOOKAHEAD_MAX = 4
"""Maximum number of replacement tasks that a rolling update creates ahead of their turn: enough to hide an image pull, yet few
enough that a bad image costs little.
"""


def update(slots: SlotSet) -> None:
    """Advance the service's rolling update, if it needs one. Jobs are not updated; they start a new iteration instead."""
    if slots.service.iteration:
        return
    rollout, former = current_rollout(slots.draft, slots.service), slots.draft.former(Rollout, slots.service.id)
    if rollout is not None and (rollout.sweep if rollout.state in ACTIVE else former is None or former.state in ACTIVE):
        slots.widen()
    if not _update(slots):
        slots.widen()
        _update(slots)


def _update(slots: SlotSet) -> bool:
    """Advance a service's rolling update, looking only at the replica slots loaded so far. Return False if the caller must load
    all slots and call again, which is needed to start or finish an update.
    """
    draft, service = slots.draft, slots.service
    update_slots, todo = _survey(slots)
    moving = sum(update_slot.moving for update_slot in update_slots if not update_slot.dirty)
    if slots.scope is not None and todo and current_rollout(draft, service) is None:
        return False
    rollout = open_rollout(draft, service, len(todo), moving)
    if rollout is None:
        return True
    former = draft.former(Rollout, service.id)
    is_new = former is None or former.generation != rollout.generation
    if is_new and rollout.state is RolloutState.UPDATING and not service.has_worked:
        rollout = _retry_broken(slots, rollout, update_slots)
        update_slots, todo = _survey(slots)
    rollout = _count_done(slots, rollout, update_slots)
    if rollout.state in PAUSED:
        _remove_new_tasks(slots, update_slots)
        _restore_replicas(slots, rollout, update_slots)
    if rollout.state not in ACTIVE:
        return True
    unseen = iter(()) if slots.scope is None else upcoming_slots(slots, rollout)
    return _UpdatePass(slots, rollout).run(update_slots, todo, unseen)


def suspend_update(slots: SlotSet) -> None:
    """Put a rolling update on hold while the canary of a newer update runs: remove each replica's surplus tasks, so that it
    keeps one.
    """
    update_slots, _ = _survey(slots)
    _remove_new_tasks(slots, update_slots)


def _retry_broken(slots: SlotSet, rollout: Rollout, update_slots: Iterable[UpdateSlot]) -> Rollout:
    """Make a new update answer for the replicas that an earlier attempt at the same spec has left broken. Otherwise they would
    count as done, and each resumption would cost further replicas.
    """
    added = 0
    for update_slot in update_slots:
        slot, task = update_slot.slot, update_slot.new or update_slot.slot.latest
        if update_slot.held or task.rollout in (0, rollout.generation) or not slots.wanted.is_up_to_date(task):
            continue
        if update_slot.new is not None and fitness_of(slots, slot, [task]) is not Fitness.SERVING:
            replaces = task.replaces or next((other.id for other in reversed(slot.tasks) if not is_live(other)), "")
            slots.change(task, "retried by the update", rollout=rollout.generation, replaces=replaces)
        elif update_slot.clean_end and slots.draft.status_of(task.id).state in (TaskState.FAILED, TaskState.REJECTED):
            slots.create_task(slot.key, "retried by the update", rollout=rollout.generation, replaces=task.id)
        else:
            continue
        added += not (update_slot.dirty or update_slot.moving)
    return put_rollout(slots.draft, rollout, total=rollout.total + added)


def _survey(slots: SlotSet) -> tuple[list[UpdateSlot], list[UpdateSlot]]:
    """Stop the redundant tasks of the loaded slots. Return the progress of all slots, and of those that need an update."""
    update_slots = [update_slot for slot in slots if (update_slot := _prune_slot(slots, slot)) is not None]
    return update_slots, [update_slot for update_slot in update_slots if needs_update(slots, update_slot)]


def _prune_slot(slots: SlotSet, slot: Slot) -> UpdateSlot | None:
    """Stop the tasks of a replica that a rolling update has made redundant, and return the replica's progress in the update.

    All old tasks are redundant once the new one has run long enough to be trusted (its probation). Before that, only the best
    old task is kept, with its replacement if it is moving to another node. Replacements created in advance for an outdated spec
    are removed.
    """
    update_slot = update_slot_of(slots, slot)
    if update_slot is None or not update_slot.old:
        return update_slot
    held = [task for task in update_slot.old if slot.is_held(task)] if len(slot.live) > 1 else []
    new_runs = update_slot.new is not None and _has_stayed_up(slots, slot, update_slot.new)
    kept = _best_old_task(slots, slot, update_slot.old)
    for task in update_slot.old:
        if task in held:
            slots.remove(task, "created for an update that a newer one has superseded")
        elif new_runs:
            slots.stop(task, "the new task is running")
        elif kept is not None and task.id != kept.id and not (is_move_replacement(task) and task.replaces == kept.id):
            slots.stop(task, "started by an update that was superseded")
    return update_slot_of(slots, slot)


def _best_old_task(slots: SlotSet, slot: Slot, old: Sequence[Task]) -> Task | None:
    """Return the newest task that has stayed up, or else the oldest that runs, or else one that is expected to run soon."""
    if running := [task for task in old if _runs(slots.draft, task)]:
        return next((task for task in reversed(running) if _has_stayed_up(slots, slot, task)), running[0])
    return next((task for task in old if fitness_of(slots, slot, [task]) is Fitness.DOUBTFUL), None)


def _runs(view: View, task: Task) -> bool:
    return view.status_of(task.id).state is TaskState.RUNNING


def _has_stayed_up(slots: SlotSet, slot: Slot, task: Task) -> bool:
    """Return True if a new task is running and has run long enough for the task that it replaces to be stopped. If it hasn't
    run that long yet, set a timer for that time.
    """
    end = probation_end(slots.draft, slots.service, slot, task)
    slots.draft.wake(end, slots.service.id)
    return not end and _runs(slots.draft, task)


def _count_done(slots: SlotSet, rollout: Rollout, update_slots: Iterable[UpdateSlot]) -> Rollout:
    """Add the replicas whose new task has stayed up or has failed to a rolling update's progress, each only once, and start
    the update's `delay` for each.
    """
    draft, config = slots.draft, update_config_of(slots.service, rollout)
    done: list[Task] = []
    for update_slot in update_slots:
        for task in list(update_slot.slot.tasks):
            if not task.replaces or is_move_replacement(task):
                continue
            if task.desired is TaskState.REMOVE and task.id not in rollout.failed:
                continue  # it was discarded, for example by a pause, and the replica keeps its old task
            has_completed = draft.status_of(task.id).state is TaskState.COMPLETE
            if has_completed or task.id in rollout.failed or _has_stayed_up(slots, update_slot.slot, task):
                slots.change(task, replaces="", order=None)
                rollout = with_proof(draft, rollout, config, task)
                counted = update_slot.slot.key in rollout.failed_slots and task.id not in rollout.failed
                if task.rollout == rollout.generation and not counted:
                    done.append(task)
    if not done:
        return rollout
    turns = (*rollout.not_before, *(_next_turn(draft, config, task) for task in done))
    delays = tuple(at for at in turns if at > draft.now)
    return put_rollout(draft, rollout, done=rollout.done + len(done), not_before=delays, progress_at=draft.now)


def _next_turn(view: View, config: UpdateConfig, new: Task) -> Instant:
    """Return the time at which another replica may follow one that is done now.

    Probation counts toward EARLY_FAILURE_WINDOW, unless the replica has changed its node: the pause then lets the old task free
    its place for a later one.
    """
    old = view.tasks.get(new.replaces)
    runs_in_place = _runs(view, new) and old is not None and old.node_id == new.node_id
    since = view.status_of(new.id).running_at if runs_in_place else view.now
    return max(after(view.now, config.delay_ns), after(since, min(config.monitor_ns, EARLY_FAILURE_WINDOW)))


def _remove_new_tasks(slots: SlotSet, update_slots: Iterable[UpdateSlot]) -> None:
    """Remove the replacement tasks of replicas that still have their old task, because the rolling update is paused."""
    for update_slot in update_slots:
        if update_slot.old and update_slot.new is not None:
            slots.remove(update_slot.new, "the update is paused")


def _restore_replicas(slots: SlotSet, rollout: Rollout, update_slots: Sequence[UpdateSlot]) -> None:
    """Return replicas on which a paused release isn't running to their earlier version: those without a node, and after a
    failure, those on which it never stayed up. A stop-first update keeps the one that failed first, or all with `parallelism:
    0`, which only a rollback undoes.
    """
    draft, config = slots.draft, slots.service.settings.update
    batch = 0 if config.order is UpdateOrder.START_FIRST else 1 if config.parallelism else REPLICAS_MAX
    kept = set(islice(dict.fromkeys((*rollout.failed_slots, *(one.slot.key for one in update_slots if one.moving))), batch))
    has_failed = rollout.state is RolloutState.PAUSED and bool(rollout.cause) and batch < REPLICAS_MAX
    for update_slot in draft.budgeted(slots.service.id, update_slots):
        slot, new = update_slot.slot, update_slot.new
        if new is None or update_slot.old or _runs(draft, new):
            continue
        has_served = any(task.spec == new.spec and has_lasted(draft, slots.service, task) for task in slot.tasks)
        is_lost = has_failed and slot.key not in kept and not has_served
        if not is_lost and not (new.replaces and is_unplaceable(draft, new)):
            continue
        # If only the placement has changed, a task of the earlier version counts as new too.
        if (earlier := for_empty_slot(slots, slot)) is not slots and earlier.service.spec != new.spec:
            slots.remove(new, "the update is paused")
            fill_slot(slots, slot.key)


class _UpdatePass:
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
        return not self._is_full_pass or any(one.new is not None and _runs(self._draft, one.new) for one in update_slots)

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
        message=_completion_message(rollout, "rollback" if rolled_back else "update") + _canary_note(rollout),
    )


def _completion_message(rollout: Rollout, what: str) -> str:
    if rollout.cause:
        return f"{what} completed; caused by: {rollout.cause}"
    if rollout.failed:
        return f"{what} completed with {len(rollout.failed)} failed tasks"
    return f"{what} completed"


_CANARY_MESSAGES = {
    CanaryPhase.STARTING: "canary is starting",
    CanaryPhase.OBSERVING: "canary is running",
    CanaryPhase.WAITING: "canary is waiting for a decision",
}


def _canary_note(rollout: Rollout) -> str:
    """Return a note to append to a rolling update's status message if its canary did not pass, or ""."""
    canary = rollout.canary
    if canary is None or canary.verdict in (None, CanaryVerdict.PASSED):
        return ""
    return f"; {describe_verdict(canary)}"


def follow_placements(draft: Draft) -> None:
    """Reconcile a service again if the scheduler, which runs after the updater, has just found that a task of an update or a
    move has no node, or has one after all.
    """
    for task in filter(None, map(draft.tasks.get, sorted(draft.changed(TaskStatus)))):
        before, service = draft.former(TaskStatus, task.id), draft.services.get(task.service_id)
        was_unplaceable = before is not None and bool(before.reason) and before.state < TaskState.ASSIGNED
        if service is None or not is_live(task) or was_unplaceable == is_unplaceable(draft, task):
            continue
        old = draft.tasks.get(task.replaces)
        if old is not None and is_live(old) and not is_move_replacement(task):
            slots = SlotSet(draft, service, {slot_key(task)})
            if all(fitness_of(slots, slot, [old]) is Fitness.SERVING for slot in slots.in_scope()):
                continue  # nothing depends on it, and on a full cluster this would scan all slots for each one
        if is_move_replacement(task) or current_rollout(draft, service) is not None:
            draft.more[service.id] = None


def update_rollout_message(draft: Draft, service: Service) -> None:
    """Update the rollout's message with its progress or the reason why it is blocked. This runs after scheduling."""
    rollout = draft.rollouts.get(service.id)
    if rollout is None or rollout.state not in ACTIVE:
        return
    what = "rollback" if rollout.state is RolloutState.ROLLBACK_STARTED else "update"
    going = f"{what} in progress: {rollout.cause}" if rollout.cause else f"{what} in progress"
    if rollout.canary is not None and rollout.canary.has_tasks:
        what, going = "canary", _CANARY_MESSAGES[rollout.canary.phase]
    else:
        going += _canary_note(rollout)
    stuck = any(is_live(task) and is_unplaceable(draft, task) for task in draft.transitioning_tasks(service.id))
    if delays := explain_rollout_delay(rollout, update_config_of(service, rollout), draft.now):
        going = f"{going}; {delays}"
    put_rollout(draft, rollout, message=f"{what} waits for {describe_blocking_task(draft, service)}" if stuck else going)
