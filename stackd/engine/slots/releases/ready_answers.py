"""Read-only queries about the answers to `x-stackd.ready`, and about what a release's check holds up (design/releases)."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.slots.readiness import has_converged, is_running_and_healthy
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import is_live, is_lost
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.values import RolloutState
from stackd.engine.state.values.ready_checks import CheckPhase, Comparison, ReadyAnswer, ReleaseCheck
from stackd.engine.state.view import View


def declared_path(service: Service) -> str:
    """Return the path that a service's tasks are asked for, or "". Old and new ones get the same question."""
    if service.removing or service.iteration:
        return ""
    return (service.next or service).settings.ready_path


def comparison_of(service: Service) -> Comparison | None:
    """Return the open comparison of a reverted service's two versions, unless the service has changed since."""
    comparison = service.comparison
    if comparison is None or comparison.spec_version != service.submitted.spec_version:
        return None
    return comparison


def asked_path(service: Service) -> str:
    """Return the declared path or, during a comparison, that of the service's route. Return "" if there is neither."""
    comparison = comparison_of(service)
    if comparison is None:
        return declared_path(service)
    return declared_path(service) or comparison.path


def check_of(view: View, service: Service) -> ReleaseCheck | None:
    stack = view.stacks.get(service.stack)
    return stack.release_check if stack is not None else None


def ready_tasks(view: View, service: Service) -> Iterator[Task]:
    """Yield a service's tasks that have started, and can be counted on to serve."""
    for task in view.each_task_of_service(service.id):
        if is_live(task) and is_running_and_healthy(view, task) and not is_lost(view, task):
            yield task


def answer_of(view: View, service: Service, task: Task, since: int = 0) -> ReadyAnswer | None:
    """Return a task's last answer, unless it is for another path, or for a round before the time `since`."""
    answer = view.status_of(task.id).answer
    if answer is None or answer.path != asked_path(service) or answer.asked_at < since:
        return None
    return answer


def dated_answer(before: ReadyAnswer | None, reported: ReadyAnswer | None, now: Instant) -> ReadyAnswer | None:
    """Return a node's report with the time at which the task began to answer 5xx."""
    if reported is None or reported.passes:
        return reported
    if before is not None and before.errors_since:
        return replace(reported, errors_since=before.errors_since)
    return replace(reported, errors_since=now if reported.status else Instant(0))


def must_pass(view: View, service: Service, task: Task) -> bool:
    """Return True if a task belongs to a release that fails unless the task passes. That is assumed until the old version has
    answered.
    """
    check = check_of(view, service)
    rollout = current_rollout(view, service)
    if check is None or rollout is None or service.id not in check.tiers or task.spec != service.spec:
        return False
    if rollout.state not in (RolloutState.UPDATING, RolloutState.PAUSED):
        return False
    return service.id in check.required or check.phase is CheckPhase.BEFORE


def awaits_old_answers(view: View, service: Service) -> bool:
    """Return True while a switch of this service could falsify the answers of the stack's old version."""
    check = check_of(view, service)
    return check is not None and check.phase is CheckPhase.BEFORE and service.id in check.tiers


def awaits_rejected_version(service: Service) -> bool:
    """Return True while a revert must leave a service's tasks alone, because they have yet to answer."""
    comparison = comparison_of(service)
    return comparison is not None and not comparison.is_trial and comparison.new_passes is None


def is_compared_with_errors(view: View, service: Service) -> bool:
    """Return True if a task of the version that a comparison judges answers 5xx."""
    if comparison_of(service) is None:
        return False
    live = (task for task in view.each_task_of_service(service.id) if is_live(task) and not is_lost(view, task))
    answers = (answer_of(view, service, task) for task in live if task.spec == service.spec)
    return any(answer.fails and answer.status for answer in answers if answer is not None)


def awaits_answers(view: View, service: Service) -> bool:
    """Return True if a service may not converge yet, because its deployment would then end before its check."""
    check = check_of(view, service)
    if check is None or check.phase is CheckPhase.IDLE or service.iteration:
        return False
    if check.phase is CheckPhase.SWITCHING:
        tiers = filter(None, map(view.services.get, check.tiers))
        return bool(declared_path(service)) and any(is_leaving(view, tier) for tier in tiers)
    return bool(declared_path(service)) or (service.id in check.tiers and not has_converged(view, service))


def is_leaving(view: View, tier: Service) -> bool:
    """Return True if a removed service goes before the last request. In a handover of host names, it goes only afterwards."""
    if not tier.keeps_serving:
        return tier.removing
    return not any(service.keeps_serving and routes_of(view, service) for service in view.services_of_stack(tier.stack))


def rejection_cause(view: View, service: Service) -> str:
    """Return the failure after the last switch for which a service's version is still blamed, or ""."""
    check = check_of(view, service)
    if check is None or check.rejection is None or service.id not in check.rejection.tiers:
        return ""
    return check.rejection.cause


def is_in_doubt(view: View, service: Service) -> bool:
    """Return True if a service has switched, but the stack's last request has failed or is still to pass."""
    check = check_of(view, service)
    if check is None or service.id not in check.tiers or service.iteration:
        return False
    return (check.phase is CheckPhase.AFTER and bool(check.required)) or bool(rejection_cause(view, service))
