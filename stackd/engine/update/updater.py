"""The rolling updater. `engine.reconcile` calls `update` each time that it reconciles a service (design/releases).

Each call is one pass: read the replicas, end the turns that are over, and start new turns. A pass depends only on the state and
the time, so a new leader, or a new spec during an update, needs no special handling.

For example, follow replica 1 of three from v1 to v2, with `order: stop-first`, `parallelism: 1`, `monitor: 5s` and
`delay: 10s`. Times count from the moment at which its new task is ready.

    time     phase
    before   OUTDATED   The v2 task is prepared, while the v1 task still serves.
    before   STARTING   Replica 1 gets the only turn (`parallelism`). The v1 task stops, and then the v2 task starts.
    0 s      WATCHED    The v2 task is ready. The turn goes on, because a program that will soon crash is briefly ready too.
    5 s      UPDATED    The task has stayed ready for `monitor`. That proves v2, and ends the turn.
    10 s                The `delay`, which began at 0 s, is over. Replica 2 gets the turn, and at 20 s replica 3.
    25 s                The last task has been ready for `monitor`, and the update is completed.

Replicas 2 and 3 are WATCHED for only half a second, because replica 1 has shown that the program lasts. With `start-first`, the
v1 task stops at the end of the turn instead of at its beginning.

Now suppose that the v2 task crashes at 3 s. `rollout.count_failures` takes the `failure_action`, here `pause`. The updater
removes the task that was prepared for replica 2, and starts no more turns, so replicas 2 and 3 keep serving v1. Replica 1 keeps
restarting with v2, which may have migrated its data.

A new task's `replaces` field names the old task until the turn ends. No other record of a turn is stored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from stackd.base.time import Instant, after
from stackd.engine.slots import readiness
from stackd.engine.slots.nodes.task_moves import is_move_replacement
from stackd.engine.slots.readiness import is_checked
from stackd.engine.slots.restart_attempts import attempts_so_far
from stackd.engine.slots.rollout_state import current_rollout, update_config_of
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import is_live, is_running, is_unplaceable
from stackd.engine.state.dirty import SlotKey
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Task
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PAUSED, RolloutState
from stackd.engine.update.containment import for_empty_slot
from stackd.engine.update.fitness import Fitness, fitness_of
from stackd.engine.update.recovery import complete_if_recovered
from stackd.engine.update.replicas import Phase, Replica, load_replicas, read_replica, read_replicas
from stackd.engine.update.rollout import open_rollout, put_rollout
from stackd.engine.update.rollout_messages import describe_completion
from stackd.engine.update.rule import Allowance, allowance_of, may_take_over
from stackd.engine.update.standby import settle_handovers
from stackd.engine.update.turns import LOOKAHEAD_MAX, Turns
from stackd.spec.stack import REPLICAS_MAX, UpdateOrder


def update(slots: SlotSet) -> None:
    """Advance the service's rolling update, or start one if replicas are outdated."""
    draft = slots.draft
    service = slots.service
    if service.iteration:
        return  # a changed job starts a new iteration instead
    last_rollout = draft.rollouts.get(service.id)
    if last_rollout is not None and last_rollout.handovers:
        settle_handovers(slots, last_rollout)

    _load_slots(slots)
    replicas = [_drop_superseded(slots, replica) for replica in read_replicas(slots)]
    outdated = sum(_is_yet_to_be_replaced(replica) for replica in replicas)
    switching = sum(replica.is_switching and not replica.old for replica in replicas)
    rollout = open_rollout(draft, service, outdated, switching)
    if rollout is None:
        _end_leftover_turns(slots, replicas)
    elif rollout.state in PAUSED:
        _reconcile_paused(slots, rollout, replicas)
    else:
        _advance(slots, rollout, replicas)


def _load_slots(slots: SlotSet) -> None:
    """Load the slots that this pass must see. The step may have loaded only the slots in which something is happening."""
    rollout = current_rollout(slots.draft, slots.service)
    if rollout is None:
        if any(replica.old or replica.phase is Phase.OUTDATED for replica in read_replicas(slots)):
            slots.widen()  # an update may begin, and must count all its replicas
    elif rollout.total and slots.scope is not None:  # a `scope` of None means that all slots are loaded
        # `rollout.total` already has the number of replicas, so a sample is enough: the next batch, and the updated replicas
        # that may prove the version.
        parallelism = update_config_of(slots.service, rollout).parallelism or REPLICAS_MAX
        batch = min(parallelism, REPLICAS_MAX)
        updated_sample = batch
        if readiness.has_proof(rollout):
            updated_sample = 1
        load_replicas(slots, rollout, outdated=batch + LOOKAHEAD_MAX, updated=updated_sample)
    else:
        slots.widen()


def _is_yet_to_be_replaced(replica: Replica) -> bool:
    """Return True if a replica waits for its turn, or still has an old task during its turn."""
    if replica.has_turn:
        return bool(replica.old)
    return replica.phase is Phase.OUTDATED


def _end_leftover_turns(slots: SlotSet, replicas: Sequence[Replica]) -> None:
    """End the turns that have outlasted their update. A change of settings can end an update during its last turns."""
    finished = [replica.new for replica in replicas if replica.new and may_take_over(slots, replica, is_proven=True)]
    for task in finished:
        _clear_turn(slots, task)


def _clear_turn(slots: SlotSet, task: Task) -> None:
    """Make a replacement task an ordinary task."""
    slots.change(task, replaces="", order=None)


def _advance(slots: SlotSet, rollout: Rollout, replicas: list[Replica]) -> None:
    """Advance a running update: record the proof, end turns, and then either finish or start further turns."""
    draft = slots.draft
    # `Service.has_worked` is stored when the service changes. It is True if the desired spec had already worked by then, as
    # after a change from A to B and back. So only an update to a spec that isn't known to work retries broken replicas.
    if _has_just_begun(draft, rollout) and not slots.service.has_worked:
        rollout = _retry_broken(slots, rollout, replicas)
        replicas = read_replicas(slots)

    is_proven = readiness.has_proof(rollout)
    if not is_proven and _new_tasks_prove_version(slots, rollout, replicas):
        is_proven = True
        rollout = put_rollout(draft, rollout, proven_at=draft.now)

    if rollout.failing_answers:
        # Old tasks stay for a quick return. Only the turns that have begun go on, because their old task may be gone.
        Turns(slots, rollout, Allowance(stops=0, turns=0, overdue=0)).give(replicas)
        return

    rollout, monitor_from = _end_turns(slots, rollout, replicas, is_proven=is_proven)
    if _are_all_done(draft, replicas):
        _finish(slots, rollout, replicas, monitor_from)
        return

    if rollout.monitor_until:
        # A replica has gone missing during the final monitor period, so that period must begin again later.
        rollout = put_rollout(draft, rollout, monitor_until=Instant(0), progress_at=draft.now)
    allowance = allowance_of(slots, rollout, replicas, is_proven=is_proven)
    Turns(slots, rollout, allowance).give(replicas)


def _has_just_begun(draft: Draft, rollout: Rollout) -> bool:
    """Return True if this step has started or resumed an update. A rollback doesn't count."""
    former = draft.former(Rollout, rollout.service_id)
    is_new = former is None or former.generation != rollout.generation
    return is_new and rollout.state is RolloutState.UPDATING


def _are_all_done(draft: Draft, replicas: Sequence[Replica]) -> bool:
    """Return True if no replica has or needs a turn."""
    phases = {replica.phase for replica in replicas}
    if not phases <= {Phase.UPDATED, Phase.ENDED, Phase.UNPLACED}:
        return False
    if Phase.UNPLACED in phases:
        # An update may complete without the replicas that have no node, but not if the new spec runs nowhere.
        return any(replica.new and is_running(draft, replica.new) for replica in replicas)
    return True


def _drop_superseded(slots: SlotSet, replica: Replica) -> Replica:
    """End the surplus tasks that a replica has if its service was changed during an update, and return the replica.

    Suppose that v3 arrives while a replica's v1 task serves and its v2 task is starting. Both tasks are now old. The fittest,
    v1, stays to serve until the replica's turn, and v2 stops.
    """
    draft = slots.draft
    slot = replica.slot
    live_before = slot.live
    if len(live_before) < 2 or not replica.old:
        return replica
    best = max(replica.old, key=lambda task: (fitness_of(slots, slot, [task]), readiness.is_running_and_healthy(draft, task)))
    prepared = [task for task in replica.old if slot.is_held(task)]
    for task in replica.old:
        is_move_of_best = is_move_replacement(task) and task.replaces == best.id
        stays = task is best or is_move_of_best
        if task in prepared:
            slots.remove(task, "created for an update that a newer one has superseded")
        elif _serves_desired_spec(draft, replica):
            slots.stop(task, "the new task is running")
        elif replica.is_up and not stays:
            slots.stop(task, "started by an update that was superseded")
    if slot.live == live_before:
        return replica
    return read_replica(slots, slot)


def _serves_desired_spec(draft: Draft, replica: Replica) -> bool:
    """Return True if a ready task has the desired spec without being a replacement, as after a change from A to B and back."""
    if replica.new is None or replica.new.replaces:
        return False
    return readiness.is_running_and_healthy(draft, replica.new)


def _retry_broken(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> Rollout:
    """Give a new turn to the replicas that an earlier attempt at the same spec has left broken.

    A resumed update needs this: such replicas already have the desired spec, so they don't count as outdated.
    """
    added = 0
    for replica in replicas:
        slot = replica.slot
        task = replica.new or slot.latest
        if replica.prepared or not _is_from_earlier_attempt(slots, rollout, task):
            continue
        if replica.new is not None and fitness_of(slots, slot, [task]) is not Fitness.SERVING:
            # Setting `replaces` records the turn. If the field is empty, use the slot's latest task that has ended.
            ended = (other.id for other in reversed(slot.tasks) if not is_live(other))
            slots.change(task, "retried by the update", rollout=rollout.generation, replaces=task.replaces or next(ended, ""))
        elif not slot.live and slots.draft.status_of(task.id).state in (TaskState.FAILED, TaskState.REJECTED):
            # The restart policy has given up on this replica.
            slots.create_task(slot.key, "retried by the update", rollout=rollout.generation, replaces=task.id)
        else:
            continue
        is_counted = bool(replica.old) or replica.is_switching  # `open_rollout` has included such a replica in `total`
        added += not is_counted
    return put_rollout(slots.draft, rollout, total=rollout.total + added)


def _is_from_earlier_attempt(slots: SlotSet, rollout: Rollout, task: Task) -> bool:
    # `task.rollout` is the generation (sequence number) of the rollout that created the task, or 0 if no rollout did.
    is_from_earlier_update = task.rollout not in (0, rollout.generation)
    return is_from_earlier_update and slots.wanted.is_up_to_date(task)


def _new_tasks_prove_version(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> bool:
    """Return True if the new tasks prove their version now. Set a timer for when each task becomes stable."""
    draft = slots.draft
    service = slots.service
    started = []
    for replica in replicas:
        task = replica.new
        has_begun = replica.has_turn or replica.phase is Phase.UPDATED
        if task is None or not has_begun:
            continue
        draft.wake(readiness.stable_at(draft, service, replica.slot, task), service.id)
        has_failed = replica.slot.key in rollout.failed_slots
        if has_failed and not readiness.is_stable(draft, service, replica.slot, task):
            continue  # a failure that the update tolerates must not block the proof
        started.append((replica.slot, task))
    return readiness.proves(draft, service, rollout, started)


class _TurnEnd(NamedTuple):
    """The times that follow from the end of a turn."""

    delay_from: Instant
    """The start of the update's `delay`."""
    earliest_next_turn: Instant
    """The time before which the turn doesn't pass to another replica, however short the `delay` is."""
    monitor_from: Instant
    """The start of the final monitor period, if this turn was the last."""


def _end_turns(slots: SlotSet, rollout: Rollout, replicas: list[Replica], *, is_proven: bool) -> tuple[Rollout, Instant]:
    """End the turns whose new task takes over, has completed or has failed, and refresh their entries in `replicas`.

    Return the rollout with that progress, and the start of the final monitor period in case no turn follows. That period
    comes after the last turn, and `_finish` waits for its end.
    """
    draft = slots.draft
    ends = []
    for index, replica in enumerate(replicas):
        replacements = [task for task in replica.slot.tasks if task.replaces and not is_move_replacement(task)]
        for task in replacements:
            if task is replica.new and may_take_over(slots, replica, is_proven=is_proven):
                end = _takeover_times(slots, rollout, replica, task)
                for old in replica.old:
                    slots.stop(old, "the new task is running")
            elif _has_failed_or_completed(draft, rollout, replica, task):
                shortly = readiness.early_failure_end(draft, slots.service, draft.now)
                end = _TurnEnd(delay_from=draft.now, earliest_next_turn=shortly, monitor_from=draft.now)
            else:
                continue
            _clear_turn(slots, task)
            replicas[index] = read_replica(slots, replica.slot)
            if _counts_as_progress(rollout, replica, task):
                ends.append(end)
    if not ends:
        return rollout, draft.now

    monitor_from = max(rollout.progress_at, *(end.monitor_from for end in ends))
    delay = update_config_of(slots.service, rollout).delay_ns
    next_turns = [max(after(end.delay_from, delay), end.earliest_next_turn) for end in ends]
    not_before = tuple(at for at in (*rollout.not_before, *next_turns) if at > draft.now)
    rollout = put_rollout(draft, rollout, done=rollout.done + len(ends), not_before=not_before, progress_at=draft.now)
    return rollout, monitor_from


def _takeover_times(slots: SlotSet, rollout: Rollout, replica: Replica, task: Task) -> _TurnEnd:
    """Return the times for a turn whose new task takes over now.

    These times can be in the past, because the wait for the proof counts toward the `delay` and the final monitor period.
    """
    draft = slots.draft
    ready_at = readiness.ready_at(draft, task)

    switched_at = ready_at
    if replica.old:  # start-first: the old task was still needed when the new task became ready
        switched_at = readiness.takes_over_at(draft, slots.service, replica.slot, task)
    switched_at = max(switched_at, rollout.progress_at)

    # Only a health check shows that the task has served since it became ready. Otherwise the time beside the old task
    # doesn't count, or a release that exits a few seconds after the switch would succeed.
    monitor_from = switched_at
    if is_checked(draft, task) and not task.failures:
        monitor_from = ready_at

    # After a change of node, a short wait lets the old task free its place for the next new task.
    has_changed_node = any(old.node_id != task.node_id for old in replica.old)
    shortly = readiness.early_failure_end(draft, slots.service, draft.now)
    earliest_next_turn = shortly if has_changed_node else switched_at
    return _TurnEnd(delay_from=switched_at, earliest_next_turn=earliest_next_turn, monitor_from=monitor_from)


def _has_failed_or_completed(draft: Draft, rollout: Rollout, replica: Replica, task: Task) -> bool:
    """Return True if a new task's turn is over without a takeover. A live task beside its predecessor keeps the turn even
    after a failure, such as a failed health check.
    """
    is_beside_old = is_live(task) and bool(replica.old)
    if task.id in rollout.failed and not is_beside_old:
        return True
    return task.desired is not TaskState.REMOVE and draft.status_of(task.id).state is TaskState.COMPLETE


def _counts_as_progress(rollout: Rollout, replica: Replica, task: Task) -> bool:
    """Return True if the end of a task's turn adds to `rollout.done`. A failed replica counts once, despite its retries."""
    is_retry = replica.slot.key in rollout.failed_slots and task.id not in rollout.failed
    return task.rollout == rollout.generation and not is_retry


def _finish(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica], monitor_from: Instant) -> None:
    """Wait for one more monitor period, in which the last tasks can still fail, and then complete the update."""
    draft = slots.draft
    service = slots.service
    # All turns are over, so a new task that still has `replaces` is a task that has found no node.
    without_node = [replica.new for replica in replicas if replica.new and replica.new.replaces]
    for task in without_node:
        _clear_turn(slots, task)
    until = rollout.monitor_until or readiness.monitor_end(draft, service, monitor_from)
    rollout = put_rollout(draft, rollout, monitor_until=until, done=max(rollout.done, rollout.total))
    if until > draft.now:
        draft.wake(until, service.id)
        return
    state = RolloutState.COMPLETED if rollout.state is RolloutState.UPDATING else RolloutState.ROLLBACK_COMPLETED
    put_rollout(draft, rollout, state=state, completed_at=draft.now, message=describe_completion(rollout))


def _reconcile_paused(slots: SlotSet, rollout: Rollout, replicas: list[Replica]) -> None:
    """Wind down the turns of a paused update without stopping any more old tasks."""
    _cancel_replacements(slots, replicas, rollout.failed)
    replicas = read_replicas(slots)
    # No new task has an old task beside it any more, so ending a turn stops nothing and needs no proof.
    with_progress, _ = _end_turns(slots, rollout, replicas, is_proven=True)
    _restore_replicas(slots, rollout, replicas)
    complete_if_recovered(slots, with_progress, replicas)


def suspend_update(slots: SlotSet) -> None:
    """Leave each replica with one task while the canary of a newer update runs."""
    replicas = [_drop_superseded(slots, replica) for replica in read_replicas(slots)]
    _cancel_replacements(slots, replicas)


def _cancel_replacements(slots: SlotSet, replicas: Sequence[Replica], failed: Sequence[str] = ()) -> None:
    """End the new task of each replica that still has an old task."""
    replacements = [replica.new for replica in replicas if replica.new and replica.old]
    for task in replacements:
        # A failed task is only stopped, so that its record stays in the task history.
        end_task = slots.stop if task.id in failed else slots.remove
        end_task(task, "the update is paused")


def _restore_replicas(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> None:
    """Start the earlier version on the replicas that a paused update has left without a running task.

    A replica returns if its new task has no node or, after a failure, if the new version never stayed up on that replica.
    """
    draft = slots.draft
    restorable = _restorable_after_failure(slots, rollout, replicas)
    for replica in draft.budgeted(slots.service.id, replicas):
        slot = replica.slot
        new = replica.new
        if new is None or replica.old:
            continue
        if is_running(draft, new):
            continue
        has_served = any(task.spec == new.spec and readiness.was_stable(draft, slots.service, task) for task in slot.tasks)
        is_broken = slot.key in restorable and not has_served
        lacks_node = bool(new.replaces) and is_unplaceable(draft, new)
        if not (is_broken or lacks_node):
            continue
        earlier = for_empty_slot(slots, slot)
        # If only the placement has changed, a task of the earlier version counts as new too, and must not be replaced again.
        if earlier is slots or earlier.service.spec == new.spec:
            continue
        slots.remove(new, "the update is paused")
        reason = "the replica returns to its earlier version"
        restarts = attempts_so_far(draft, earlier.service, slot)
        restored = earlier.create_task(slot.key, reason, held=True, restarts=restarts)
        earlier.start(restored, reason)


def _restorable_after_failure(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> set[SlotKey]:
    """Return the slots that may return to the earlier version because the update has failed.

    With stop-first, the replica that failed first stays on the new version, and with `parallelism: 0` all replicas do. The new
    version may have migrated their data, so only a rollback returns them.
    """
    has_failed = rollout.state is RolloutState.PAUSED and bool(rollout.cause)  # a pause by a user has no cause
    if not has_failed:
        return set()
    config = update_config_of(slots.service, rollout)
    keys = {replica.slot.key for replica in replicas}
    if config.order is UpdateOrder.START_FIRST:
        return keys
    if not config.parallelism:
        return set()
    # After a missed deadline, no slot may have failed. Then the first replica that has its turn stays on the new version.
    tried = [*rollout.failed_slots, *(replica.slot.key for replica in replicas if replica.is_switching)]
    return keys.difference(tried[:1])


def requeue_after_scheduling(draft: Draft) -> None:
    """Request another pass for a service if a task of an update or a move has just found no node, or has found one after all.

    The scheduler runs after the updater, so the pass of this step hasn't seen the result.
    """
    for task in filter(None, map(draft.tasks.get, sorted(draft.changed(TaskStatus)))):
        service = draft.services.get(task.service_id)
        if service is None or not is_live(task):
            continue
        if _was_unplaceable(draft, task) == is_unplaceable(draft, task):
            continue
        if is_move_replacement(task) or current_rollout(draft, service) is not None:
            draft.more[service.id] = None


def _was_unplaceable(draft: Draft, task: Task) -> bool:
    """Return True if no node or address had been found for a task before this step."""
    status = draft.former(TaskStatus, task.id)
    if status is None:
        return False
    return bool(status.reason) and status.state < TaskState.ASSIGNED
