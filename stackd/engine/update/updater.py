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

from collections.abc import Iterable, Sequence
from itertools import islice

from stackd.base.time import Instant, after
from stackd.engine.slots.restart_attempts import attempts_so_far
from stackd.engine.slots.rollout_state import current_rollout, update_config_of
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import Slot, is_live, is_running, is_unplaceable
from stackd.engine.slots.task_moves import is_move_replacement
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Task
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import ACTIVE, PAUSED, RolloutState
from stackd.engine.state.view import View
from stackd.engine.update.containment import for_empty_slot
from stackd.engine.update.early_checks import with_proof
from stackd.engine.update.fitness import Fitness, fitness_of
from stackd.engine.update.probation import EARLY_FAILURE_WINDOW, probation_end
from stackd.engine.update.rollout import open_rollout, put_rollout
from stackd.engine.update.update_pass import UpdatePass
from stackd.engine.update.update_slots import (
    UpdateSlot,
    needs_update,
    upcoming_slots,
    update_slot_of,
)
from stackd.engine.update.versions import has_lasted
from stackd.spec.stack import REPLICAS_MAX, UpdateConfig, UpdateOrder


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
    return UpdatePass(slots, rollout).run(update_slots, todo, unseen)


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
    if running := [task for task in old if is_running(slots.draft, task)]:
        return next((task for task in reversed(running) if _has_stayed_up(slots, slot, task)), running[0])
    return next((task for task in old if fitness_of(slots, slot, [task]) is Fitness.DOUBTFUL), None)


def _has_stayed_up(slots: SlotSet, slot: Slot, task: Task) -> bool:
    """Return True if a new task is running and has run long enough for the task that it replaces to be stopped. If it hasn't
    run that long yet, set a timer for that time.
    """
    end = probation_end(slots.draft, slots.service, slot, task)
    slots.draft.wake(end, slots.service.id)
    return not end and is_running(slots.draft, task)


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
    runs_in_place = is_running(view, new) and old is not None and old.node_id == new.node_id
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
        if new is None or update_slot.old or is_running(draft, new):
            continue
        has_served = any(task.spec == new.spec and has_lasted(draft, slots.service, task) for task in slot.tasks)
        is_lost = has_failed and slot.key not in kept and not has_served
        if not is_lost and not (new.replaces and is_unplaceable(draft, new)):
            continue
        # If only the placement has changed, a task of the earlier version counts as new too.
        if (earlier := for_empty_slot(slots, slot)) is not slots and earlier.service.spec != new.spec:
            slots.remove(new, "the update is paused")
            reason, restarts = "the replica returns to its earlier version", attempts_so_far(draft, earlier.service, slot)
            earlier.start(earlier.create_task(slot.key, reason, held=True, restarts=restarts), reason)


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
