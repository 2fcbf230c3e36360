"""A rollout that people stop, and let go on. Where it has come to it stays: nothing more is taken down, and tasks that fail are
replaced as always."""

from __future__ import annotations

from stackd.engine.admit.inputs import Applied, PauseService
from stackd.engine.admit.refusal import Refusal, service_of
from stackd.engine.slots.rollout import put_rollout, start_rollout
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.values import ACTIVE, PAUSED, RolloutState


def pause_service(draft: Draft, dirty: Dirty, given: PauseService) -> Applied:
    """Stop the rollout of a service, or go on with one that is paused, for whatever reason; each is no error where it is so
    already."""
    service = service_of(draft, given.name)
    rollout = draft.rollouts.get(service.id)
    if rollout is None or rollout.spec_version != service.spec_version or rollout.state not in (*ACTIVE, *PAUSED):
        hint = f"`stackd service rollback {service.name}` takes back the last change"
        raise Refusal("service.pause.none", f"no rollout of {service.name} is under way", hint)
    is_paused = rollout.state in PAUSED
    if is_paused is not given.resume:
        return Applied(changed=False, version=service.version)
    is_rollback = rollout.state in (RolloutState.ROLLBACK_STARTED, RolloutState.ROLLBACK_PAUSED)
    what = "rollback" if is_rollback else "update"
    if given.resume:  # anew: whoever lets it go on has seen what has failed
        state = RolloutState.ROLLBACK_STARTED if is_rollback else RolloutState.UPDATING
        start_rollout(draft, service, state, f"{what} resumed by {given.principal.name}", total=0)
    else:
        state = RolloutState.ROLLBACK_PAUSED if is_rollback else RolloutState.PAUSED
        message = f"{what} paused: by {given.principal.name}"
        put_rollout(draft, rollout, state=state, message=message, cause="", progress_at=draft.now)
    dirty.mark([service.id])
    return Applied(changed=True, version=service.version)
