"""Completes a failed update that has nothing left to do, because every replica runs the new version after all."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.time import MINUTE, Duration, after
from stackd.engine.slots import readiness
from stackd.engine.slots.releases.ready_answers import rejection_cause
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import RolloutState
from stackd.engine.update.replicas import Replica
from stackd.engine.update.rollout import put_rollout

RECOVERY_PROOF = Duration(MINUTE)
"""Time for which a replica that has failed must stay ready, so that a slow crash loop doesn't count as a recovery."""


def complete_if_recovered(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> None:
    """End a paused rollout whose replicas have all recovered, and set timers for those that may have later."""
    if not rollout.may_recover or not replicas or any(replica.old for replica in replicas):
        return
    if rejection_cause(slots.draft, slots.service):
        return
    recovered = [_has_recovered(slots, rollout, replica) for replica in replicas]
    if not all(recovered):
        return
    draft = slots.draft
    rollout = put_rollout(draft, rollout, completed_at=draft.now, done=max(rollout.done, rollout.total))
    if rollout.state is RolloutState.ROLLBACK_PAUSED:
        message = f"rollback completed; it has recovered from: {rollout.cause}"
        put_rollout(draft, rollout, state=RolloutState.ROLLBACK_COMPLETED, message=message)
    else:
        message = f"update completed; it has recovered from: {rollout.cause}"
        put_rollout(draft, rollout, state=RolloutState.COMPLETED, message=message, cause="")


def _has_recovered(slots: SlotSet, rollout: Rollout, replica: Replica) -> bool:
    draft = slots.draft
    task = replica.new
    if task is None or not readiness.is_running_and_healthy(draft, task):
        return False
    due = readiness.stable_at(draft, slots.service, replica.slot, task)
    if replica.slot.key in rollout.failed_slots:
        due = max(due, after(readiness.ready_at(draft, task), RECOVERY_PROOF))
    draft.wake(due, slots.service.id)
    return due <= draft.now and readiness.is_confirmed(draft, slots.service, task)
