"""Admission of the leader's pass or fail verdict on a canary rollout, and of a user's request to continue the update."""

from __future__ import annotations

from stackd.engine.admit.inputs import Applied, JudgeCanary
from stackd.engine.admit.refusal import Refusal
from stackd.engine.slots.canary_state import canary_tasks, unfinished_canary
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.status import Rollout
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Principal
from stackd.engine.state.values.canary import CanaryPhase, CanaryVerdict
from stackd.engine.state.view import View
from stackd.engine.update.canary import fail_canary, finish_canary, put_canary, record_verdict


def judge_canary(draft: Draft, dirty: Dirty, given: JudgeCanary) -> Applied:
    """Apply the pass or fail verdict on a service's canary tasks. A verdict from an earlier rollout is ignored, and until the
    canary's observation time is over, so is a pass.
    """
    service, rollout = draft.services.get(given.service_id), draft.rollouts.get(given.service_id)
    if service is None or service.is_shutting_down or rollout is None or rollout.generation != given.generation:
        return Applied(changed=False)
    canary = unfinished_canary(draft, service)
    if canary is None or not canary.has_tasks:
        return Applied(changed=False)
    if given.verdict is CanaryVerdict.FAILED:
        fail_canary(draft, service, rollout, given.result)
    elif canary.phase is not CanaryPhase.OBSERVING or draft.now < canary.until or not _is_intact(draft, service):
        return Applied(changed=False)
    elif service.settings.canary is not None and service.settings.canary.waits:
        put_canary(draft, record_verdict(draft, service, rollout, given.verdict, given.result), phase=CanaryPhase.WAITING)
    else:
        finish_canary(draft, service, record_verdict(draft, service, rollout, given.verdict, given.result))
    dirty.mark([service.id])
    return Applied(changed=True)


def promote_canary(draft: Draft, dirty: Dirty, service: Service, rollout: Rollout, principal: Principal) -> Applied:
    """Continue an update at a user's request, without waiting any longer for its canary. Raises Refusal unless the canary tasks
    are running.
    """
    if not _is_intact(draft, service):
        hint = f"wait until the canary tasks are running; `stackd why {service.name}` shows its state"
        raise Refusal(
            "service.canary.starting", f"cannot continue the update of {service.name}: its canary is not running", hint
        )
    draft.event("canary.promoted", service.name, f"update continued by {principal.name}", stack=service.stack)
    if rollout.canary is not None and rollout.canary.verdict is None:
        rollout = record_verdict(draft, service, rollout, CanaryVerdict.UNJUDGED, f"ended early by {principal.name}")
    finish_canary(draft, service, rollout)
    dirty.mark([service.id])
    return Applied(changed=True, version=service.version)


def _is_intact(view: View, service: Service) -> bool:
    """Return True if all canary tasks of the current rollout are still running. An earlier input in the same batch may have
    stopped one.
    """
    tasks, rollout = canary_tasks(view, service), view.rollouts.get(service.id)
    return bool(tasks) and all(
        rollout is not None and task.rollout == rollout.generation and view.status_of(task.id).state is TaskState.RUNNING
        for task in tasks
    )
