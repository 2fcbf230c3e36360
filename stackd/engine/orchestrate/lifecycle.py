"""The task lifecycle within a replica slot (semantics 4, 5, 6, 9 and 14).

A task is "prepared" while it waits on its node in the READY state. A "move" replaces a task start-first on another node. These
rules run in order, and each sees the results of the earlier ones:

  - A task prepared for an update on a node that it must leave is removed. The updater creates another one later.
  - A new task is removed if its replica turns out to have data in a container on another node.
  - When the new task of a move has stayed up or times out, the old task is stopped.
  - A replacement that a silent daemon would cut off is removed.
  - A task that must leave its node is moved start-first if the service asks for that, and otherwise replaced.
  - A replica that is down returns to its old version if the new image cannot be pulled, or a reboot has ended both versions.
  - A task that has ended is replaced if its restart policy allows.
  - A task whose node keeps failing to pull its image is scheduled again.
  - A prepared task is started once its delay has passed and the task that it replaces has stopped.

A replacement is created immediately, with the version that `containment` chooses, and is prepared during the restart delay.
Delays, attempts and start conditions are stored, so a new leader continues where the old one stopped. Rolling updates belong to
`updater`, and the set of slots to the orchestrators.
"""

from __future__ import annotations

import msgspec

from stackd.base.time import Instant, after
from stackd.engine.orchestrate.drain_order import awaited_moves, move_abandoned_at, stops_with_database
from stackd.engine.orchestrate.failed_pulls import pull_given_up_at, restart_old_version
from stackd.engine.orchestrate.member_waits import members_holding_eviction
from stackd.engine.orchestrate.stop_order import attempts_holding_eviction, eviction_version
from stackd.engine.orchestrate.suspension import stays_suspended
from stackd.engine.slots.fence import fence_end
from stackd.engine.slots.jobs.attempts import next_review
from stackd.engine.slots.nodes.silent_peers import release_wait, replaces_working_task
from stackd.engine.slots.nodes.stranded import may_strand
from stackd.engine.slots.nodes.task_moves import failed_move_replacement, is_move_replacement, may_move, move_task
from stackd.engine.slots.ordering.recovery_order import is_failure_excused
from stackd.engine.slots.ordering.stop_order import may_delay_eviction, waits_for_dependents
from stackd.engine.slots.readiness import is_running_and_healthy, takes_over_at
from stackd.engine.slots.restart_attempts import (
    attempts_after,
    attempts_so_far,
    delay_after,
    failure_count,
    last_attempt,
    short_runs_after,
)
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slot_set import SlotSet, task_name
from stackd.engine.slots.slots import (
    Slot,
    accepts_tasks,
    has_completed,
    is_down,
    is_lost,
    is_planned_eviction,
    is_unplaceable,
    task_eviction_reason,
)
from stackd.engine.slots.volumes.container_handover import is_away_from_data
from stackd.engine.state.dirty import GLOBAL_MODES
from stackd.engine.state.mirrors.members import mirror_of_task
from stackd.engine.state.mirrors.tasks import awaits_second_copy, is_deposed, stops_for_copy
from stackd.engine.state.model import Task
from stackd.engine.state.task_state import Stranded, TaskState, is_terminal
from stackd.engine.state.values import PAUSED, Availability, StartGate
from stackd.engine.update.containment import for_successor
from stackd.spec.stack import ServiceMode


def advance_slot(slots: SlotSet, slot: Slot) -> None:
    """Apply the eviction, restart and delayed start rules to the tasks of one replica slot."""
    if slots.service.settings.mode is ServiceMode.REPLICATED:
        _drop_prepared(slots, slot)
        _withdraw_misplaced(slots, slot)
        _finish_moves(slots, slot)
    _withdraw_cut_off(slots, slot)
    _evict(slots, slot)
    restart_old_version(slots, slot)
    _restart_ended(slots, slot)
    _leave_failed_pulls(slots, slot)
    if slots.service.settings.mode is ServiceMode.REPLICATED and len(slot.live) == 1:
        _finish_moves(slots, slot)  # the loss of the old task ends the move
    if slots.service.one_off is None or not slots.service.one_off.awaits_client:
        _start_due(slots, slot)


def _drop_prepared(slots: SlotSet, slot: Slot) -> None:
    """Remove the replacement tasks that were created ahead of a rolling update, but whose node can no longer run them, for
    example because it is drained.

    Failed ones are kept, because they count as restart attempts. This runs before evictions, so that such a task is not
    mistaken for the replacement of a running task that must also leave its node.
    """
    for task in slot.live:
        if is_terminal(slots.draft.status_of(task.id).state):
            continue
        if task.replaces and slot.is_held(task) and (reason := task_eviction_reason(slots.draft, task)):
            slots.remove(task, reason)


def _withdraw_misplaced(slots: SlotSet, slot: Slot) -> None:
    """Remove the tasks that got a node before their predecessor's last report named its data. The next ones go to that data."""
    for task in slot.live:
        if is_away_from_data(slots.draft, slots.service, task):
            slots.remove(task, "its replica has data in a container on another node")
            slots.draft.more[slots.service.id] = None


def _withdraw_cut_off(slots: SlotSet, slot: Slot) -> None:
    """Remove the replacements that got a node before a daemon which they need fell silent. The next ones wait for it."""
    draft = slots.draft
    for task in slot.live:
        is_placed = task.replaces and TaskState.ASSIGNED <= draft.status_of(task.id).state <= TaskState.RUNNING
        if is_placed and replaces_working_task(draft, task) and (reason := release_wait(draft, slots.service, task)):
            slots.remove(task, reason)


def _finish_moves(slots: SlotSet, slot: Slot) -> None:
    draft = slots.draft
    for replacement in [task for task in slot.live if is_move_replacement(task)]:
        left = next((task for task in slot.live if task.id == replacement.replaces), None)
        draft.wake(due := takes_over_at(draft, slots.service, slot, replacement), slots.service.id)
        runs = is_running_and_healthy(draft, replacement) and (left is None or due <= draft.now)
        if left is not None and runs:
            slots.stop(left, "the replacement task is running")
        elif left is not None and members_holding_eviction(draft, slots.service, left):
            continue
        elif left is not None and 0 < replacement.overlap_until <= draft.now:
            slots.stop(left, "the replacement task did not start in time")
        elif left is not None and _lacks_room(slots, left, replacement):
            slots.stop(left, "no other node has room for the replacement task")
        elif left is not None and _lacks_dependency(slots, left, replacement):
            slots.stop(left, "the replacement task doesn't start while a service that it depends on has no node")
        elif left is not None:
            draft.wake(replacement.overlap_until, slots.service.id)
        if runs:
            slots.change(replacement, replaces="", order=None, overlap_until=Instant(0))


def _lacks_room(slots: SlotSet, left: Task, replacement: Task) -> bool:
    """Return True if a drain should stop waiting for a node for the replacement. Only `x-stackd.drain` makes it wait."""
    draft = slots.draft
    is_optional = not slots.service.settings.drain_start_first
    return is_optional and is_unplaceable(draft, replacement) and bool(task_eviction_reason(draft, left))


def _lacks_dependency(slots: SlotSet, left: Task, replacement: Task) -> bool:
    """Return True if a drain should stop waiting for a replacement whose dependency stays down, or set a timer for that."""
    draft = slots.draft
    if not task_eviction_reason(draft, left):
        return False
    due = move_abandoned_at(draft, slots.service, replacement)
    draft.wake(due, slots.service.id)
    return 0 < due <= draft.now


def _evict(slots: SlotSet, slot: Slot) -> None:
    """Replace the tasks of a replica slot that must leave their node, start-first if the service asks for that. Tasks of global
    services are only stopped.

    If a start-first replacement already exists, it is handled first, so that the old task is judged by whether that replacement
    stays.
    """
    draft, service = slots.draft, slots.service
    for task in sorted(slot.live, key=lambda task: not is_move_replacement(task)):
        reason = "" if has_completed(draft, task) else task_eviction_reason(draft, task)
        if task not in slot.live or _stays_for_others(slots, task, must_leave=bool(reason)) or not reason:
            continue
        failed = None
        if not is_lost(draft, task):
            if any(is_move_replacement(other) and other.replaces == task.id for other in slot.live):
                continue  # the task is stopped once its replacement is running
            failed = failed_move_replacement(draft, slot, task)
            if failed is not None and not _lacks_dependency(slots, task, failed):
                draft.wake(failed.overlap_until, service.id)
                continue
        own = _claim_slot(slots, slot, task, is_moving=True)
        leaving = msgspec.structs.replace(task, is_displaced=is_planned_eviction(draft, task))
        if failed is None and may_move(own, slot, leaving):
            move_task(own, slot, task, task.restarts, reason)
            draft.event(
                "task.moved", task_name(service, task), f"moving the task to another node: {reason}", stack=service.stack
            )
            continue
        slots.change(task, is_displaced=leaving.is_displaced, stranded=Stranded.IDLE if may_strand(draft, task) else None)
        if service.settings.mode in GLOBAL_MODES:
            slots.stop(task, reason)
        else:
            _replace(own, slot, leaving, reason, evicted=True)


def _stays_for_others(slots: SlotSet, task: Task, *, must_leave: bool) -> bool:
    """Record and return whether a task's eviction waits: for a migration, a missing member, its mirror, its dependents or its
    database.
    """
    draft = slots.draft
    must_leave = must_leave and not is_deposed(draft, task)  # without its data, it is of no use to anybody
    attempts = attempts_holding_eviction(draft, slots.service, task) if must_leave else []
    stays = bool(attempts or (must_leave and members_holding_eviction(draft, slots.service, task)))
    if must_leave and not stays and may_delay_eviction(draft, task):
        stays = (
            awaits_second_copy(draft, task)
            or _waits_for_moves(slots, task)
            or stops_with_database(draft, slots.service, task)
            or waits_for_dependents(slots, task)
        )
    if stays or task.held_since:
        slots.change(task, held_since=eviction_version(draft, task) if stays else 0)
        draft.wake(next_review(draft, attempts), slots.service.id)
    return stays


def _waits_for_moves(slots: SlotSet, task: Task) -> bool:
    """Return True if a task stays until its dependents have moved, and set a timer for one of them."""
    move = next(awaited_moves(slots.draft, slots.service, task), None)
    if move is not None:
        slots.draft.wake(move.until, slots.service.id)
    return move is not None


def _leave_failed_pulls(slots: SlotSet, slot: Slot) -> None:
    for task in slot.live:
        due = pull_given_up_at(slots.draft, slot, task)
        if 0 < due <= slots.draft.now:
            own = _claim_slot(slots, slot, task, is_moving=True)
            _replace(own, slot, slots.change(task, is_displaced=True), "the node cannot pull the image", evicted=True)
        else:
            slots.draft.wake(due, slots.service.id)


def _restart_ended(slots: SlotSet, slot: Slot) -> None:
    draft = slots.draft
    for task in slot.live:
        status = draft.status_of(task.id)
        if not is_terminal(status.state) or has_completed(draft, task) or task not in slot.live:
            continue
        if accepts_tasks(draft, slots.service, slots.wanted.spec, slot.key):
            own = _claim_slot(slots, slot, task, is_moving=is_move_replacement(task))
            _replace(own, slot, task, f"the task has ended: {status.error or status.state.word}")
            restart_old_version(slots, slot)  # the update's task may be all that is left
        else:
            slots.stop(task, "the node accepts no new tasks of this service")


def _claim_slot(slots: SlotSet, slot: Slot, task: Task, *, is_moving: bool) -> SlotSet:
    """Return the slots at the version that replaces `task`. If that is its own, withdraw the update from its replica, which
    gets its turn again later. A new task that is all that still runs there stays.
    """
    draft, own = slots.draft, for_successor(slots, task, is_moving=is_moving)
    if own is slots:
        return slots
    newer = [other for other in slot.live if other.spec != task.spec and other.version > task.version]
    is_gone = is_lost(draft, task) or draft.status_of(task.id).state is not TaskState.RUNNING
    if is_gone and any(draft.status_of(other.id).state is TaskState.RUNNING for other in newer):
        return slots
    for other in newer:
        end = slots.stop if is_terminal(draft.status_of(other.id).state) else slots.remove
        end(other, "the replica keeps its version for now")
    return own


def _start_due(slots: SlotSet, slot: Slot) -> None:
    """Start each task that is waiting in the READY state once its restart delay has passed and the task that it replaces has
    stopped. A task waiting for its turn in a rolling update starts early if the old task has ended by itself.
    """
    draft = slots.draft
    for task in slot.live:
        if task.desired is not TaskState.READY:
            continue
        if task.is_suspended:
            if stays_suspended(slots, task):
                continue
            task = slots.change(task, is_suspended=False)
        gate = task.gate
        if gate is not None and gate.not_before > draft.now:
            draft.wake(gate.not_before, slots.service.id)
        elif slot.is_held(task):
            if task is slot.live[-1] and all(slot.is_held(other) for other in slot.live):
                slots.start(task, "the task being replaced has ended")
        elif gate is None or not gate.after:
            slots.start(task, "the start delay has elapsed")
        elif (predecessor := draft.tasks.get(gate.after)) is None or is_down(draft, predecessor):
            slots.start(task, "the previous task has stopped")
        else:
            draft.wake(fence_end(draft, predecessor), task.service_id)


def _replace(slots: SlotSet, slot: Slot, task: Task, reason: str, *, evicted: bool = False) -> None:
    """Shut down `task` and create a replacement in its slot if the restart policy allows."""
    draft, service, wanted = slots.draft, slots.service, slots.wanted
    if task.gate is not None and task.gate.not_before > draft.now and not evicted:
        draft.wake(task.gate.not_before, service.id)  # it failed before its start time; still wait out the delay
        return
    # A copy of its volumes only interrupts a service, like a restore.
    allowed = _may_replace(slots, slot, task) or (evicted and not task.iteration and stops_for_copy(draft, task))
    others = [other for other in slot.live if other.id != task.id]
    surviving = [other for other in others if not (slot.is_held(other) or is_terminal(draft.status_of(other.id).state))]
    slots.stop(task, reason)
    if any(is_move_replacement(other) and other.replaces == task.id for other in others):
        return  # the new task of the move already replaces it
    if surviving and wanted.is_up_to_date(task):
        if allowed and not evicted and (is_move_replacement(task) or not _is_paused(slots)):
            _prepare_again(slots, slot, task, reason)
    elif surviving or any(wanted.is_up_to_date(other) for other in others):
        return  # the slot already has a replacement
    elif not allowed:
        message = f"the restart policy allows no restart: {reason}"
        draft.event("task.given_up", task_name(service, task), message, stack=service.stack)
    elif wanted.is_up_to_date(task) or active_rollout(draft, service) is None:
        _make_successor(slots, slot, task, reason)
    else:
        _update_early(slots, slot, task, reason)


def _may_replace(slots: SlotSet, slot: Slot, task: Task) -> bool:
    """Return True if the restart policy allows replacing the task.

    Replacing a task with an outdated spec counts as another attempt of the current spec.
    """
    if is_failure_excused(slots.draft, slots.service, task):
        task = msgspec.structs.replace(task, restarts=())
    last = None if slots.wanted.is_up_to_date(task) else last_attempt(slots.draft, slots.service, slot)
    return may_restart(slots.draft, task) and (last is None or may_restart(slots.draft, last))


def _is_paused(slots: SlotSet) -> bool:
    rollout = slots.draft.rollouts.get(slots.service.id)
    return rollout is not None and rollout.state in PAUSED


def _prepare_again(slots: SlotSet, slot: Slot, failed: Task, reason: str) -> None:
    """Recreate a replacement task that failed, to start after the restart delay, while the old task keeps running.

    The rolling update or the move to another node that created the failed task decides when the new one starts.
    """
    due = after(slots.draft.now, delay_after(slots.draft, slots.service, failed))
    slots.create_task(
        slot.key,
        reason,
        held=True,
        rollout=failed.rollout,
        replaces=failed.replaces,
        restarts=attempts_after(slots.draft, slots.service, failed),
        order=failed.order,
        overlap_until=failed.overlap_until,
        failures=failure_count(slots.draft, slots.service, failed),
        short_runs=short_runs_after(slots.draft, slots.service, failed),
        gate=StartGate(not_before=due),
    )
    slots.draft.wake(due, slots.service.id)


def _update_early(slots: SlotSet, slot: Slot, task: Task, reason: str) -> None:
    """Give a replica the new spec out of turn, because its old task ended or was evicted during a rolling update.

    The restart delay is skipped, since it protects against crash loops and the new task has a different spec.
    """
    draft, service = slots.draft, slots.service
    rollout = active_rollout(draft, service)
    successor = slots.create_task(
        slot.key,
        reason,
        held=True,
        rollout=rollout.generation if rollout is not None else 0,
        replaces=task.id,
        restarts=attempts_so_far(draft, service, slot),
    )
    slots.start(successor, reason, max(draft.now, fence_end(draft, task)))


def _make_successor(slots: SlotSet, slot: Slot, task: Task, reason: str) -> None:
    """Create the replacement of a task that ended or was evicted, to start after the restart delay. If the task belonged to a
    rolling update that has not counted it as failed, the update now waits for the replacement.
    """
    draft, service = slots.draft, slots.service
    node = draft.nodes.get(task.node_id)
    drained = node is not None and node.availability is Availability.DRAIN
    follows_mirror = mirror_of_task(draft, task) is not None and bool(task_eviction_reason(draft, task))
    delay = 0 if drained or follows_mirror else delay_after(draft, service, task)
    rollout = active_rollout(draft, service)
    uncounted = rollout is not None and task.rollout == rollout.generation and task.id not in rollout.failed
    successor = slots.create_task(
        slot.key,
        reason,
        held=True,
        rollout=task.rollout if task.spec == service.spec else 0,
        replaces=task.replaces if uncounted else None,
        restarts=attempts_after(draft, service, task),
        failures=failure_count(draft, service, task),
        short_runs=short_runs_after(draft, service, task),
    )
    slots.start(successor, reason, max(after(draft.now, delay), fence_end(draft, task)))
    draft.event("task.restarted", task_name(service, task), f"restarting in {delay / 1e9:g} s: {reason}", stack=service.stack)
