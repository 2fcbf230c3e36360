"""The rule for stopping a task, computed in each pass from the replicas that serve now (design/062).

A ready task may be stopped only if at most `parallelism` replicas are missing afterwards. With start-first, its successor must
be ready and its version proven. With stop-first, only the first batch goes before the proof. Among members, drains,
moves and backups obey it too, and those without a node count as missing (design/070).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from stackd.base.time import after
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
    """Further turns, only for replicas that fail their health check anyway. They may need each other to become ready."""


def is_missing(view: View, replica: Replica) -> bool:
    """Return True if a replica should be ready and isn't. One without a node isn't missing, or it would block every fix."""
    if replica.phase in (Phase.UNPLACED, Phase.ENDED) or replica.fitness is Fitness.UNPLACEABLE:
        return False
    return not any(is_running_and_healthy(view, task) for task in replica.slot.live)


def spare_replicas(view: View, replicas: Iterable[Replica], parallelism: int) -> int:
    """Return how many more of a service's replicas may be missing."""
    return (parallelism or REPLICAS_MAX) - sum(is_missing(view, one) for one in replicas)


def spare_members(members: Members) -> int:
    """Return how many more members of a replicated system may be missing."""
    return members.parallelism - len(members.missing)


def awaited_members(members: Members, tasks: Iterable[Task]) -> list[Member]:
    """Return the other missing members, if they are too many for these tasks to stop. Broken members always may."""
    stopping = {task.id for task in tasks}
    own = {one.name for one in members.all if any(task.id in stopping for task in one.serving)}
    others = [one for one in members.missing if one.name not in own]
    return others if own and len(others) + len(own) > members.parallelism else []


def may_take_over(slots: SlotSet, replica: Replica, *, is_proven: bool) -> bool:
    """Return True if a replica's new task ends its turn now, and any old task beside it may stop."""
    if not is_proven or replica.new is None or replica.phase is not Phase.WATCHED or not replica.is_switching:
        return False
    if would_cut_off(slots.draft, slots.service, replica.new):
        return False
    return takes_over_at(slots.draft, slots.service, replica.slot, replica.new) <= slots.draft.now


def allowance_of(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica], *, is_proven: bool) -> Allowance:
    """Return what an update may do now, and set a timer for when that grows."""
    draft, service = slots.draft, slots.service
    parallelism = update_config_of(service, rollout).parallelism or REPLICAS_MAX
    delays = [at for at in rollout.not_before if at > draft.now]
    taken = len(delays) + sum(one.has_turn for one in replicas)
    if not is_proven:
        updated = (one for one in replicas if one.phase is Phase.UPDATED)
        taken += sum(one.new is not None and not is_stable(draft, service, one.slot, one.new) for one in updated)
    blocking = replicas if any(one.phase is Phase.OUTDATED and one.fitness < Fitness.SERVING for one in replicas) else ()
    starts = (draft.status_of(one.new.id).started_at for one in blocking if one.new and one.phase is Phase.STARTING)
    due = [max(monitor_end(draft, service, at), after(at, update_config_of(service, rollout).delay_ns)) for at in starts if at]
    for at in (*delays, *due):
        draft.wake(at, service.id)
    stops = min(spare_replicas(draft, replicas, parallelism), spare_members(members_of(draft, service)))
    return Allowance(stops, parallelism - taken, sum(at <= draft.now for at in due))
