"""Completes a failed update that has nothing left to do, because every replica runs the new version after all.

This is common with one replica: the new task crashes, the update pauses, and the restarted task works. `updater` calls
`complete_if_recovered` in each pass of a paused update.
"""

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
"""Least time for which a replica that has failed must stay ready, so that a slow crash loop doesn't count as a recovery."""


def complete_if_recovered(slots: SlotSet, rollout: Rollout, replicas: Sequence[Replica]) -> None:
    """Complete a paused update or rollback if all its replicas have recovered."""
    if not rollout.may_recover:
        return  # a user, or an older version of stackd, has paused the update
    if rollout.failing_answers:
        return  # the tasks run, but have yet to answer their visitors
    if not replicas:
        return
    if any(replica.old for replica in replicas):
        return
    if rejection_cause(slots.draft, slots.service):
        return  # the tasks may run, but the stack's `x-stackd.ready` request still fails
    # Each replica sets its own timer, so none may be skipped.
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
    """Return True if a replica's new task has been ready for long enough. Set a timer for the end of that time."""
    draft = slots.draft
    task = replica.new
    if task is None or not readiness.is_running_and_healthy(draft, task):
        return False
    due = readiness.stable_at(draft, slots.service, replica.slot, task)
    if replica.slot.key in rollout.failed_slots:
        due = max(due, after(readiness.ready_at(draft, task), RECOVERY_PROOF))
    draft.wake(due, slots.service.id)
    # A dead node reports no crash, so the task's node must also confirm that the task has outlived `monitor`.
    return due <= draft.now and readiness.is_confirmed(draft, slots.service, task)
