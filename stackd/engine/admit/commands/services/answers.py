"""Admission of the leader's verdict on the answers of an update's new version."""

from __future__ import annotations

from stackd.engine.admit.inputs import Applied, JudgeAnswers
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.values import RolloutState
from stackd.engine.update.failing_answers import fail_held_update, hold_update, release_update


def judge_answers(draft: Draft, dirty: Dirty, given: JudgeAnswers) -> Applied:
    """Hold, release or fail an update. A verdict is ignored if the update has ended, or the service has changed since."""
    service = draft.services.get(given.service_id)
    rollout = draft.rollouts.get(given.service_id)
    if service is None or rollout is None or rollout.generation != given.generation:
        return Applied(changed=False)
    if not given.errors:
        release_update(draft, rollout)
    elif rollout.state is not RolloutState.UPDATING or rollout.spec_version != service.spec_version:
        return Applied(changed=False)
    elif given.is_final:
        fail_held_update(draft, service, rollout, given.errors)
    else:
        hold_update(draft, rollout, given.errors)
    dirty.mark([service.id])
    return Applied(changed=True)
