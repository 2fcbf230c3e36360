"""Manual pausing and resuming of rollouts. While paused, no more tasks are updated, but failed tasks are still restarted."""

from __future__ import annotations

from stackd.engine.admit.commands.services.canary import promote_canary
from stackd.engine.admit.commands.services.runs import pause_schedule
from stackd.engine.admit.inputs import Applied, PauseService
from stackd.engine.admit.refusal import Refusal, check_not_stopped, service_of
from stackd.engine.slots.canary_state import unfinished_canary
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.values import ACTIVE, PAUSED, RolloutState
from stackd.engine.state.values.canary import Canary, CanaryPhase
from stackd.engine.update.canary import put_canary
from stackd.engine.update.rollout import put_rollout, start_rollout


def pause_service(draft: Draft, dirty: Dirty, given: PauseService) -> Applied:
    """Pause a service's rollout, or resume one that was paused for any reason. Both operations are idempotent.

    Pausing stops an unfinished canary, and resuming starts it again. Resuming an update whose canary runs ends the canary.
    """
    service = service_of(draft, given.name)
    if service.is_triggered:
        return pause_schedule(draft, service, given)
    check_not_stopped(service, "resume" if given.resume else "pause")
    rollout = draft.rollouts.get(service.id)
    if rollout is None or rollout.spec_version != service.spec_version or rollout.state not in (*ACTIVE, *PAUSED):
        hint = f"run `stackd why {service.name}` to see its state"
        raise Refusal("service.pause.none", f"no rollout of {service.name} is in progress", hint)
    is_paused = rollout.state in PAUSED
    has_canary = unfinished_canary(draft, service) is not None
    if has_canary and given.resume and not is_paused:
        return promote_canary(draft, dirty, service, rollout, given.principal)
    if is_paused is not given.resume:
        return Applied(changed=False, version=service.version)
    is_rollback = rollout.state in (RolloutState.ROLLBACK_STARTED, RolloutState.ROLLBACK_PAUSED)
    what = "rollback" if is_rollback else "update"
    if given.resume:  # start a new rollout, so that the failures the user has seen no longer count
        state = RolloutState.ROLLBACK_STARTED if is_rollback else RolloutState.UPDATING
        canary = Canary() if has_canary else rollout.canary
        start_rollout(draft, service, state, f"{what} resumed by {given.principal.name}", total=0, canary=canary)
    else:
        if has_canary:
            rollout = put_canary(draft, rollout, phase=CanaryPhase.STOPPED)
        state = RolloutState.ROLLBACK_PAUSED if is_rollback else RolloutState.PAUSED
        message = f"{what} paused: by {given.principal.name}"
        put_rollout(draft, rollout, state=state, message=message, cause="", progress_at=draft.now)
    dirty.mark([service.id])
    return Applied(changed=True, version=service.version)
