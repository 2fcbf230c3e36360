"""The progress deadline of a service that hasn't converged, wherever no rolling update enforces it (design/039).

Progress isn't recorded as it happens. When the deadline is due, the tasks show whether there was any, and it is moved.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, SECOND, Duration, Instant, after
from stackd.engine.slots.data_waits import find_data_wait
from stackd.engine.slots.health import ConditionKind, service_condition
from stackd.engine.slots.health_checks import start_period
from stackd.engine.slots.job_attempts import is_finishing
from stackd.engine.slots.rollout_state import active_rollout, update_config_of
from stackd.engine.slots.slots import begins_eviction, slots_of, spec_of
from stackd.engine.state.canary import CanaryPhase
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Node, Service
from stackd.engine.state.outcomes import OUTCOMES_LEVEL, UNFINISHED, Cause, CauseKind, Deadline, OutcomeState, ServiceOutcome
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.task_waits import has_excused_wait
from stackd.engine.state.values import ACTIVE
from stackd.engine.state.view import View
from stackd.engine.update.rollout import describe_blocking_task
from stackd.spec.stack import FailureAction, RestartCondition

RECOVERY_TIME = Duration(MINUTE)
"""Time that a service past its deadline gets to recover, beyond its restart delay, once a change beside it has converged."""


def next_deadline(view: View, service: Service, before: ServiceOutcome, awaited: Iterable[Service | None]) -> Deadline:
    """Return the deadline of a service that is waiting or rolling out. A missed one stays missed until the service converges or
    changes, so that a crash loop doesn't alternate between two outcomes.
    """
    allowed, deadline = _allowed_time(view, service), before.deadline
    if (
        not allowed
        or has_excused_wait(view, service)
        or any(row is not None and _may_still_finish(view, row) for row in awaited)
    ):
        return Deadline()
    if deadline.is_missed:
        return deadline
    at = deadline.at or after(view.now, deadline.left_ns or allowed)
    if service.iteration and view.ledger.running.count(service.id):
        return Deadline(left_ns=Duration(max(at - view.now, 1)), is_extended=deadline.is_extended)
    is_only_settling = not awaited and not view.ledger.underway.count(service.id)
    if at > view.now or is_only_settling:
        return Deadline(at=at, is_extended=deadline.is_extended)
    at = max((after(one, allowed) for one in _progress_times(view, service, before.since)), default=at)
    return Deadline(at=at) if at > view.now else Deadline(is_missed=True)


def _allowed_time(view: View, service: Service) -> Duration:
    """Return how long a service may go without progress, or 0 if there is no limit or its rolling update enforces it."""
    rollout = active_rollout(view, service)
    config = update_config_of(service.submitted, rollout)
    if not config.progress_deadline_ns:
        return Duration(0)
    allowed = config.progress_deadline_ns + start_period(spec_of(view, service.spec))
    if rollout is None:
        return Duration(allowed)
    is_observed = rollout.canary is not None and rollout.canary.phase in (CanaryPhase.OBSERVING, CanaryPhase.WAITING)
    if is_observed or config.failure_action is not FailureAction.CONTINUE:
        return Duration(0)
    return Duration(allowed + config.delay_ns + config.monitor_ns)


def _may_still_finish(view: View, awaited: Service) -> bool:
    """Return True if a service that another waits for has no result yet, or runs a program that is meant to end."""
    outcome = view.outcomes.get(awaited.id)
    if outcome is None or outcome.state in UNFINISHED or is_finishing(awaited) or find_data_wait(view, awaited):
        return True
    is_meant_to_end = awaited.iteration or spec_of(view, awaited.spec).restart.condition is not RestartCondition.ANY
    return bool(is_meant_to_end and view.ledger.running.count(awaited.id))


def _progress_times(view: View, service: Service, since: Instant) -> Iterator[Instant]:
    """Yield the times at which a slot's first task after `since` began to run, or a job's run completed. A restarted task
    doesn't count, because a program that keeps crashing also keeps starting.
    """
    for slot in slots_of(view, service).values():
        attempts = [task for task in slot.tasks if task.created_at >= since and task.spec == service.spec]
        for task in attempts:
            status = view.status_of(task.id)
            if service.iteration and status.state is TaskState.COMPLETE:
                yield status.at
            elif len(attempts) == 1 and task.failures <= 1 and status.state is TaskState.RUNNING:
                yield status.running_at


def describe_missed_deadline(view: View, service: Service) -> Cause:
    """Return the cause of a service that has just missed its deadline, with what it was waiting for."""
    seconds = service.submitted.settings.update.progress_deadline_ns / SECOND
    condition = service_condition(view, service)
    is_vague = condition is None or (condition.task is None and active_rollout(view, service) is not None)
    why = describe_blocking_task(view, service) if condition is None or is_vague else condition.message
    kind = CauseKind.NO_NODE if condition is not None and condition.kind is ConditionKind.WAITING else CauseKind.DEADLINE
    return Cause(kind=kind, service=service.name, detail=f"no progress for {seconds:g} s: {why}")


def restart_deadlines(draft: Draft) -> None:
    """Give every running deadline its full time again, because nothing could progress while there was no leader."""
    for outcome in [one for state in UNFINISHED for one in draft.outcomes_in(state) if one.deadline.at]:
        draft.put(replace(outcome, deadline=Deadline()))


def extend_deadlines(draft: Draft) -> None:
    """Restart the deadlines of the services whose tasks are just losing their node, which says nothing about their release.

    This happens once between two signs of progress. Otherwise a node that keeps failing would keep a bad release from ending.
    """
    if draft.level < OUTCOMES_LEVEL:
        return
    nodes = [node for node in map(NodeId, draft.changed(Node) | draft.changed(NodeStatus)) if begins_eviction(draft, node)]
    tasks = (task for node in nodes for task in draft.tasks_of_node(node) if not is_terminal(draft.status_of(task.id).state))
    for service_id in sorted({task.service_id for task in tasks}):
        rollout, outcome = draft.rollouts.get(service_id), draft.outcomes.get(service_id)
        if rollout is not None and rollout.state in ACTIVE and rollout.extended_at < rollout.progress_at:
            draft.put(replace(rollout, progress_at=draft.now, extended_at=draft.now))
        if outcome is not None and (outcome.deadline.at or outcome.deadline.left_ns) and not outcome.deadline.is_extended:
            draft.put(replace(outcome, deadline=Deadline(is_extended=True)))


def with_time_to_recover(view: View, service: Service, outcome: ServiceOutcome) -> ServiceOutcome:
    """Reopen the outcome of a service that had missed its deadline, for as long as its next attempt needs."""
    spec = spec_of(view, service.spec)
    needed = Duration(min(RECOVERY_TIME + spec.restart.delay_ns + start_period(spec), _allowed_time(view, service)))
    return replace(outcome, state=OutcomeState.ROLLING, cause=None, deadline=Deadline(left_ns=needed))
