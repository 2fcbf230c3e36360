"""One pass of the rolling updater: read all replicas, end the turns that are over, and start new ones (design/062).

A pass depends only on the state and the time. So a new leader, or a new spec during an update, needs no special handling.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from stackd.base.time import Instant, after
from stackd.engine.slots import readiness
from stackd.engine.slots.nodes.task_moves import is_move_replacement
from stackd.engine.slots.readiness import is_checked
from stackd.engine.slots.restart_attempts import attempts_so_far
from stackd.engine.slots.rollout_state import current_rollout, update_config_of
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.slots import is_live, is_running, is_unplaceable
from stackd.engine.state.draft import Draft
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PAUSED, RolloutState
from stackd.engine.update.containment import for_empty_slot
from stackd.engine.update.fitness import Fitness, fitness_of
from stackd.engine.update.recovery import complete_if_recovered
from stackd.engine.update.replicas import Phase, Replica, load_replicas, read_replica, read_replicas
from stackd.engine.update.rollout import open_rollout, put_rollout
from stackd.engine.update.rollout_messages import describe_completion
from stackd.engine.update.rule import allowance_of, may_take_over
from stackd.engine.update.standby import settle_handovers
from stackd.engine.update.turns import LOOKAHEAD_MAX, Turns
from stackd.spec.stack import REPLICAS_MAX, UpdateOrder


def update(slots: SlotSet) -> None:
    """Advance the service's rolling update, if it needs one. Jobs are not updated; they start a new iteration instead."""
    draft, service = slots.draft, slots.service
    if service.iteration:
        return
    if (last := draft.rollouts.get(service.id)) is not None and last.handovers:
        settle_handovers(slots, last)
    rollout = current_rollout(draft, service)
    if rollout is not None and rollout.total and slots.scope is not None:
        batch = min(update_config_of(service, rollout).parallelism or REPLICAS_MAX, REPLICAS_MAX)
        witnesses = 1 if readiness.has_proof(draft, rollout) else batch
        load_replicas(slots, rollout, outdated=batch + LOOKAHEAD_MAX, updated=witnesses)
    elif rollout is not None or any(one.old or one.phase is Phase.OUTDATED for one in read_replicas(slots)):
        slots.widen()
    replicas = [_drop_superseded(slots, one) for one in read_replicas(slots)]
    outdated = sum(one.phase is Phase.OUTDATED or (one.has_turn and bool(one.old)) for one in replicas)
    rollout = open_rollout(draft, service, outdated, sum(one.is_switching and not one.old for one in replicas))
    if rollout is None:  # a change of settings may have ended the update during its last turns
        for task in [one.new for one in replicas if one.new and may_take_over(slots, one, is_proven=True)]:
            slots.change(task, replaces="", order=None)
    elif rollout.state in PAUSED:
        _withdraw(slots, replicas, rollout.failed)
        replicas = read_replicas(slots)
        ended, _ = _end_turns(slots, rollout, replicas, is_proven=True)
        _restore_replicas(slots, rollout, replicas)
        complete_if_recovered(slots, ended, replicas)
    else:
        _advance(slots, rollout, replicas)


def _advance(slots: SlotSet, rollout: Rollout, replicas: list[Replica]) -> None:
    draft, service = slots.draft, slots.service
    former = draft.former(Rollout, service.id)
    is_new = former is None or former.generation != rollout.generation
    if is_new and rollout.state is RolloutState.UPDATING and not service.has_worked:
        rollout = _retry_broken(slots, rollout, replicas)
        replicas = read_replicas(slots)
    is_proven = readiness.has_proof(draft, rollout)
    if not is_proven and (is_proven := _finds_proof(slots, rollout, replicas)):
        rollout = put_rollout(draft, rollout, proven_at=draft.now)
    rollout, watched_from = _end_turns(slots, rollout, replicas, is_proven=is_proven)
    phases = {one.phase for one in replicas}
    runs_nowhere = Phase.UNPLACED in phases and not any(one.new and is_running(draft, one.new) for one in replicas)
    if phases <= {Phase.UPDATED, Phase.ENDED, Phase.UNPLACED} and not runs_nowhere:
        _finish(slots, rollout, replicas, watched_from)
        return
    if rollout.monitor_until:
        rollout = put_rollout(draft, rollout, monitor_until=Instant(0), progress_at=draft.now)
    Turns(slots, rollout, allowance_of(slots, rollout, replicas, is_proven=is_proven)).give(replicas)


def _drop_superseded(slots: SlotSet, replica: Replica) -> Replica:
    """End the tasks that earlier updates have left in a replica. The best old task stays, with its replacement if it is moving,
    unless the service has returned to the spec of a task that is still ready.
    """
    draft, slot, new, live = slots.draft, replica.slot, replica.new, replica.slot.live
    if len(live) < 2 or not replica.old:
        return replica
    kept = max(replica.old, key=lambda task: (fitness_of(slots, slot, [task]), readiness.is_running_and_healthy(draft, task)))
    prepared = [task for task in replica.old if slot.is_held(task)]
    for task in replica.old:
        if task in prepared:
            slots.remove(task, "created for an update that a newer one has superseded")
        elif new is not None and not new.replaces and readiness.is_running_and_healthy(draft, new):
            slots.stop(task, "the new task is running")
        elif replica.is_up and task is not kept and not (is_move_replacement(task) and task.replaces == kept.id):
            slots.stop(task, "started by an update that was superseded")
    return replica if slot.live == live else read_replica(slots, slot)


def _retry_broken(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> Rollout:
    """Give a new turn to the replicas that an earlier attempt at the same spec has left broken."""
    added = 0
    for one in replicas:
        slot, task = one.slot, one.new or one.slot.latest
        if one.prepared or task.rollout in (0, rollout.generation) or not slots.wanted.is_up_to_date(task):
            continue
        if one.new is not None and fitness_of(slots, slot, [task]) is not Fitness.SERVING:
            replaces = task.replaces or next((other.id for other in reversed(slot.tasks) if not is_live(other)), "")
            slots.change(task, "retried by the update", rollout=rollout.generation, replaces=replaces)
        elif not slot.live and slots.draft.status_of(task.id).state in (TaskState.FAILED, TaskState.REJECTED):
            slots.create_task(slot.key, "retried by the update", rollout=rollout.generation, replaces=task.id)
        else:
            continue
        added += not (one.old or one.is_switching)
    return put_rollout(slots.draft, rollout, total=rollout.total + added)


def _finds_proof(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> bool:
    """Return True if the new tasks prove their version now, and set timers for those that may later. A tolerated failure has no
    say until its replica is stable.
    """
    draft, service = slots.draft, slots.service
    started = []
    for one in replicas:
        if one.new is not None and (one.has_turn or one.phase is Phase.UPDATED):
            draft.wake(readiness.stable_at(draft, service, one.slot, one.new), service.id)
            if one.slot.key not in rollout.failed_slots or readiness.is_stable(draft, service, one.slot, one.new):
                started.append((one.slot, one.new))
    return readiness.proves(draft, service, rollout, started)


def _end_turns(slots: SlotSet, rollout: Rollout, replicas: list[Replica], *, is_proven: bool) -> tuple[Rollout, Instant]:
    """End the turns whose new task takes over, has completed or has failed, and bring `replicas` up to date.

    Also return the start of the final monitor period: the last switch or, if a health check shows it, the time from which that
    task has served. The wait for the proof counts toward that period and the `delay`.
    """
    draft, service = slots.draft, slots.service
    delay, pause = update_config_of(service, rollout).delay_ns, readiness.early_failure_end(draft, service, draft.now)
    switches, turns = [], list(rollout.not_before)
    for index, one in enumerate(replicas):
        for task in [task for task in one.slot.tasks if task.replaces and not is_move_replacement(task)]:
            has_failed = task.id in rollout.failed and not (is_live(task) and one.old)
            has_completed = task.desired is not TaskState.REMOVE and draft.status_of(task.id).state is TaskState.COMPLETE
            at, watched_from, earliest = draft.now, draft.now, pause
            if task is one.new and may_take_over(slots, one, is_proven=is_proven):
                at = readiness.takes_over_at(draft, service, one.slot, task) if one.old else readiness.ready_at(draft, task)
                at = max(at, rollout.progress_at)
                watched_from = readiness.ready_at(draft, task) if is_checked(draft, task) and not task.failures else at
                # After a change of node, the pause lets the old task free its place for the next new one.
                earliest = pause if any(old.node_id != task.node_id for old in one.old) else at
                for old in one.old:
                    slots.stop(old, "the new task is running")
            elif not (has_failed or has_completed):
                continue
            slots.change(task, replaces="", order=None)
            replicas[index] = read_replica(slots, one.slot)
            if task.rollout == rollout.generation and (task.id in rollout.failed or one.slot.key not in rollout.failed_slots):
                switches.append(max(watched_from, rollout.progress_at))
                turns.append(max(after(at, delay), earliest))
    if switches:
        delays = tuple(at for at in turns if at > draft.now)
        rollout = put_rollout(draft, rollout, done=rollout.done + len(switches), not_before=delays, progress_at=draft.now)
    return rollout, max(switches, default=draft.now)


def _finish(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica], watched_from: Instant) -> None:
    """Watch an update that has no turns left for one monitor period, and then complete it."""
    draft, service = slots.draft, slots.service
    for task in [one.new for one in replicas if one.new and one.new.replaces]:  # these have no node
        slots.change(task, replaces="", order=None)
    until = rollout.monitor_until or readiness.monitor_end(draft, service, watched_from)
    rollout = put_rollout(draft, rollout, monitor_until=until, done=max(rollout.done, rollout.total))
    draft.wake(until, service.id)
    if until <= draft.now:
        state = RolloutState.COMPLETED if rollout.state is RolloutState.UPDATING else RolloutState.ROLLBACK_COMPLETED
        put_rollout(draft, rollout, state=state, completed_at=draft.now, message=describe_completion(rollout))


def suspend_update(slots: SlotSet) -> None:
    """Leave each replica with one task while the canary of a newer update runs."""
    _withdraw(slots, [_drop_superseded(slots, one) for one in read_replicas(slots)])


def _withdraw(slots: SlotSet, replicas: Sequence[Replica], failed: Sequence[str] = ()) -> None:
    """End the new tasks of the replicas that still have an old one. Those that have `failed` keep their records."""
    for task in [one.new for one in replicas if one.new and one.old]:
        end = slots.stop if task.id in failed else slots.remove
        end(task, "the update is paused")


def _restore_replicas(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> None:
    """Return replicas on which a paused release isn't running to their earlier version: those without a node, and after a
    failure, those on which it never stayed up. A stop-first update keeps the one that failed first, or all with `parallelism:
    0`, which only a rollback undoes.
    """
    draft, config = slots.draft, slots.service.settings.update
    batch = 0 if config.order is UpdateOrder.START_FIRST else 1 if config.parallelism else REPLICAS_MAX
    kept = set(islice(dict.fromkeys((*rollout.failed_slots, *(one.slot.key for one in replicas if one.is_switching))), batch))
    has_failed = rollout.state is RolloutState.PAUSED and bool(rollout.cause) and batch < REPLICAS_MAX
    for replica in draft.budgeted(slots.service.id, replicas):
        slot, new = replica.slot, replica.new
        if new is None or replica.old or is_running(draft, new):
            continue
        has_served = any(task.spec == new.spec and readiness.was_stable(draft, slots.service, task) for task in slot.tasks)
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
        if is_move_replacement(task) or current_rollout(draft, service) is not None:
            draft.more[service.id] = None
