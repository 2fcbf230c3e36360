"""Limits how many replicas an update may take out of service. `updater` asks in each pass (design/releases).

A ready task may be stopped only if at most `parallelism` replicas are missing afterwards. With start-first, its successor must
be ready and the new version proven. With stop-first, only the first batch is stopped before the proof.

The rule counts the replicas that serve now, whatever the cause, because people often release while a service is broken.

A *member* is a replica with its own copy of the data, as in a replicated database. For members, drains, moves and backups obey
the rule too. A member without a node counts as missing, because its vote is missing from the quorum.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from stackd.base.time import Instant, after
from stackd.engine.slots.ordering.members import Member, Members, members_of
from stackd.engine.slots.readiness import is_running_and_healthy, is_stable, monitor_end, takes_over_at
from stackd.engine.slots.rollout_state import update_config_of
from stackd.engine.slots.routes.unreachable_tasks import would_cut_off
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.state.model import Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.view import View
from stackd.engine.update.fitness import Fitness
from stackd.engine.update.replicas import Phase, Replica
from stackd.spec.stack import REPLICAS_MAX


class Allowance(msgspec.Struct):
    """The stops and turns that a pass has left. Each number can be negative."""

    stops: int
    """Ready tasks that may stop without a ready successor."""
    turns: int
    """Replicas that may start their new task."""
    overdue: int
    """Extra turns, only for replicas that fail their health check anyway. Such replicas may need each other to become ready,
    so each new task that is still not ready after `monitor` and `delay` lets one more replica follow.
    """


def is_missing(view: View, replica: Replica) -> bool:
    """Return True if a replica should have a ready task, and has none."""
    if replica.phase is Phase.ENDED:
        return False
    if replica.phase is Phase.UNPLACED or replica.fitness is Fitness.UNPLACEABLE:
        return False  # otherwise a node in maintenance would block every release, even a fix
    return not any(is_running_and_healthy(view, task) for task in replica.slot.live)


def spare_replicas(view: View, replicas: Iterable[Replica], parallelism: int) -> int:
    """Return how many more of a service's replicas may be missing."""
    return (parallelism or REPLICAS_MAX) - sum(is_missing(view, replica) for replica in replicas)


def spare_members(members: Members) -> int:
    """Return how many more members of a replicated system may be missing."""
    return members.parallelism - len(members.missing)


def awaited_members(members: Members, tasks: Iterable[Task]) -> list[Member]:
    """Return the missing members for which the stop of `tasks` must wait, or an empty list if the tasks may stop now."""
    task_ids = {task.id for task in tasks}
    stopping = {member.name for member in members.all if any(task.id in task_ids for task in member.serving)}
    if not stopping:
        return []  # a member that doesn't serve may always stop
    missing = [member for member in members.missing if member.name not in stopping]
    if len(missing) + len(stopping) <= members.parallelism:
        return []
    return missing


def may_take_over(slots: SlotSet, replica: Replica, *, is_proven: bool) -> bool:
    """Return True if a replica's new task ends its turn now, so that the replica's old tasks may stop."""
    if not is_proven:
        return False
    if replica.phase is not Phase.WATCHED:
        return False
    if replica.new is None or not replica.is_switching:
        return False
    if would_cut_off(slots.draft, slots.service, replica.new):
        return False  # requests reach the old task's node, but not the new task's
    return takes_over_at(slots.draft, slots.service, replica.slot, replica.new) <= slots.draft.now


def allowance_of(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica], *, is_proven: bool) -> Allowance:
    """Return the stops and turns that an update may use now, and set a timer for when there will be more."""
    draft = slots.draft
    service = slots.service
    parallelism = update_config_of(service, rollout).parallelism or REPLICAS_MAX  # 0 means all replicas

    # A turn stays taken during the `delay` that follows it.
    delay_ends = [at for at in rollout.not_before if at > draft.now]
    taken = len(delay_ends) + sum(replica.has_turn for replica in replicas)
    if not is_proven:
        # A replica that got the new version in another way, as by scaling, counts toward the first batch.
        taken += sum(_is_updated_but_unstable(slots, replica) for replica in replicas)

    overdue_times = _overdue_times(slots, rollout, replicas)
    for at in (*delay_ends, *overdue_times):
        draft.wake(at, service.id)
    return Allowance(
        stops=min(spare_replicas(draft, replicas, parallelism), spare_members(members_of(draft, service))),
        turns=parallelism - taken,
        overdue=sum(at <= draft.now for at in overdue_times),
    )


def _is_updated_but_unstable(slots: SlotSet, replica: Replica) -> bool:
    if replica.new is None or replica.phase is not Phase.UPDATED:
        return False
    return not is_stable(slots.draft, slots.service, replica.slot, replica.new)


def _overdue_times(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> list[Instant]:
    """Return the time at which each new task that has started, but isn't ready, adds a turn to `Allowance.overdue`."""
    if not any(replica.phase is Phase.OUTDATED and replica.fitness < Fitness.SERVING for replica in replicas):
        return []  # no replica could use such a turn
    delay = update_config_of(slots.service, rollout).delay_ns
    times = []
    for replica in replicas:
        if replica.new is None or replica.phase is not Phase.STARTING:
            continue
        if started_at := slots.draft.status_of(replica.new.id).started_at:
            times.append(max(monitor_end(slots.draft, slots.service, started_at), after(started_at, delay)))
    return times
