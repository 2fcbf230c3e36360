"""The problem of a service that has not converged: what is wrong, since when, the cause, the evidence and the next step."""

from __future__ import annotations

from collections.abc import Mapping

from stackd.api.control.revisions import rollback_step
from stackd.api.views import ACT, KNOW, ProblemView, rfc3339
from stackd.api.views.problems import Remedies
from stackd.base.ids import ServiceId
from stackd.base.remedies import Remedy, RemedyKind
from stackd.base.time import MINUTE, Instant
from stackd.engine.admit.commands.releases.retries import is_retryable
from stackd.engine.outcome.failure_evidence import find_witness
from stackd.engine.schedule.stuck_tasks import find_stuck_task
from stackd.engine.slots.health import DEGRADED, FAILED, PROGRESSING, ConditionKind, ServiceCondition, crash_loop_condition
from stackd.engine.slots.ordering.update_order import update_blockers
from stackd.engine.slots.releases.port_waits import find_port_wait
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.outcomes import CauseKind
from stackd.engine.state.releases.holds import hold_of
from stackd.engine.state.services.task_waits import VOLUME_UNCHECKED, WRITER_LOST
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RevisionState
from stackd.engine.state.values.stops import Stop
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.views.hints import (
    PORT_RULE_SWITCH,
    REPAIR_CREDENTIALS,
    advice_on,
    advice_on_entry_port,
    format_advice,
    missing_host_entry_hint,
    retry_command,
    retry_step,
    rollback_command,
    rolls_back_stack,
)
from stackd.manager.views.impact import SLOW_START_NS, Shortfall, find_shortfall
from stackd.manager.views.needed_outages import check_needed_step, needed_stack_down
from stackd.manager.views.releases.canaries import canary_problem
from stackd.manager.views.releases.drift import rollback_cause
from stackd.manager.views.releases.later_images import later_image_problem
from stackd.manager.views.releases.manual_changes import manual_change_problem
from stackd.manager.views.releases.revisions import change_position, revision_label
from stackd.manager.views.remedies import fix_of_stack, stack_rollback_command
from stackd.manager.views.replica_counts import describe_task_counts
from stackd.manager.views.routes.broken_tiers import find_broken_tier
from stackd.manager.views.services.evidence import current_witness, pending_witness, symptom_problem, with_evidence
from stackd.manager.views.services.health import failure_cause, has_no_node, unavailable_nodes
from stackd.manager.views.services.placement import advice_on_placement
from stackd.manager.views.services.ports import port_switch
from stackd.manager.views.services.tasks import task_name

Troubles = Mapping[ServiceId, ServiceCondition | None]
"""The reason why each service has not converged, or None if it has."""

PERSISTENT_FAILURES = 3
"""Number of consecutive failures after which a failure is considered persistent."""

RECENT_UPDATE_NS = 10 * MINUTE
"""A failure that begins within this time after an update may be caused by it, so a rollback is suggested."""


def service_problem(
    view: View, service: Service, trouble: ServiceCondition | None, now: Instant | None = None
) -> ProblemView | None:
    """Return the problem to report for a service that is unhealthy or stuck, was rolled back, or was changed by hand. `trouble`
    is its health diagnosis, which is None if it has converged.

    Return None if the service is healthy or is progressing normally.
    """
    if service.removing:
        return None
    if service.stop is not None and not service.frozen:
        return _stop_problem(view, service, service.stop)
    trouble = trouble or crash_loop_condition(view, service)
    if trouble is None:
        return _no_node_problem(view, service) if has_no_node(view, service) else _drift_problem(view, service)
    now, shortfall = now or view.now, find_shortfall(view, service)
    if trouble.health == PROGRESSING and trouble.kind is ConditionKind.UNDERWAY:
        trouble = _stuck_task(view, service) or trouble
    if trouble.health == PROGRESSING and trouble.kind is not ConditionKind.PAUSED:
        return _progress_problem(view, service, trouble, shortfall, now)
    task = trouble.task
    file, line = change_position(view, service.revision, service.name)
    is_persistent = trouble.kind is ConditionKind.FAILING and task is not None and task.failures + 1 >= PERSISTENT_FAILURES
    needs_action = is_persistent or trouble.health == FAILED or find_stuck_task(view, service) is not None
    needs_action = needs_action or failure_cause(view, service) is not None
    needs_action = needs_action or (trouble.kind is ConditionKind.UNDERWAY and advice_on(trouble.why) is not None)
    needs_action = needs_action or (
        shortfall is not None and shortfall.needs_action(now, has_error=trouble.health != PROGRESSING)
    )
    problem = ProblemView(
        level=ACT if needs_action else KNOW,
        kind=trouble.kind.value,
        code=view.status_of(task.id).reason if task is not None else "",
        subject=service.name,
        stack=service.stack,
        since=rfc3339(_since(view, service, trouble)),
        what=_summary(view, service, trouble),
        why="; ".join(filter(None, (trouble.why, trouble.wait))),
        revision=revision_label(view, service.revision),
        file=file,
        line=line,
        effect=describe_task_counts(view, service),
        source=source_of(view, service.stack),
        follows_update=_follows_update(view, service, trouble),
        rolls_back_stack=rolls_back_stack(view, service),
        expected=trouble.health == PROGRESSING and not needs_action,  # a user has paused the update
    )
    problem = problem.with_remedies(*_remedies(view, service, trouble))
    return with_evidence(view, problem, _telling_task(view, service, trouble))


def _stop_problem(view: View, service: Service, stop: Stop) -> ProblemView:
    """Return the reminder of a stop. The services of a stopped stack share one."""
    stack, name, command = view.stacks.get(service.stack), service.name, "stackd start"
    if stack is not None and stack.stop is not None and all(one.stop for one in view.services_of_stack(stack.name)):
        stop, name, command = stack.stop, stack.name, "stackd stack start" if view.service_named(stack.name) else command
    return ProblemView(
        level=KNOW,
        kind=ConditionKind.STOPPED.value,
        subject=name,
        stack=service.stack,
        since=rfc3339(stop.at),
        what=f"{name} was stopped by {stop.by}",
        next=f"changes are stored, and take effect when you run `{command} {name}`",
        source=source_of(view, service.stack),
        expected=True,
    )


def _telling_task(view: View, service: Service, trouble: ServiceCondition) -> Task | None:
    """Return the task whose output explains a condition. The one that caused it may have been deleted, or not have failed."""
    if trouble.health != FAILED:
        return trouble.task
    witness = find_witness(view, filter(None, [trouble.task])) or current_witness(view, service)
    return witness.task if witness is not None and trouble.kind is not ConditionKind.TURN else trouble.task


def _progress_problem(
    view: View, service: Service, trouble: ServiceCondition, shortfall: Shortfall | None, now: Instant
) -> ProblemView | None:
    """Return the problem of a service that hasn't converged although no task has failed. A task's symptom is shown at once,
    and is notified when tasks have been missing for a while or the change has failed.
    """
    witness, cause = pending_witness(view, service), failure_cause(view, service)
    task = witness.task if witness is not None else None
    symptom = symptom_problem(view, service, witness) if witness is not None else None
    if cause is not None:
        since, needs_action = service.updated_at if shortfall is None else shortfall.since, True
        what = "has missed its progress deadline" if cause.kind is CauseKind.DEADLINE else "cannot make progress"
    elif shortfall is not None and now - shortfall.since >= SLOW_START_NS:
        since, needs_action = shortfall.since, shortfall.needs_action(now, has_error=False)
        what = "has no running task" if shortfall.is_outage else "has too few running tasks"
    elif symptom is None or rollback_cause(view, service):
        return canary_problem(view, service) or _drift_problem(view, service)
    else:
        return canary_problem(view, service) or with_evidence(view, symptom, task)
    problem = ProblemView(
        level=ACT if needs_action else KNOW,
        kind="unavailable",
        subject=service.name,
        stack=service.stack,
        since=rfc3339(since),
        what=f"{service.name} {what}",
        why=": ".join(filter(None, (symptom.what, symptom.why))) if symptom else trouble.message,
        revision=revision_label(view, service.revision),
        effect=describe_task_counts(view, service),
        source=source_of(view, service.stack),
    )
    remedies = symptom.remedies if symptom else _remedies_for_wait(view, service)
    return with_evidence(view, problem.with_remedies(*remedies), task)


def _remedies_for_wait(view: View, service: Service) -> Remedies:
    if find_port_wait(view, service):
        override = " --override" if source_of(view, service.stack) else ""
        discard = f"stackd service rollback {service.name}{override}"
        return ("correct the route's port", f"discard the change with `{discard}`", PORT_RULE_SWITCH)
    return (f"run `stackd why {service.name}` to see what its tasks are waiting for",)


def _no_node_problem(view: View, service: Service) -> ProblemView:
    """Return the problem of a global service that runs nowhere."""
    nodes = sorted(node_name(view, node) for node in unavailable_nodes(view, service))
    others = f" and {len(nodes) - 1} more" if len(nodes) > 1 else ""
    return ProblemView(
        level=ACT if nodes else KNOW,
        kind="unavailable",
        subject=service.name,
        stack=service.stack,
        what=f"{service.name} runs on no node",
        why=f"its nodes are unavailable: {nodes[0]}{others}" if nodes else "no node satisfies its constraints",
        next=f"run `stackd why {service.name}` to compare the nodes",
        revision=revision_label(view, service.revision),
        source=source_of(view, service.stack),
    )


def _stuck_task(view: View, service: Service) -> ServiceCondition | None:
    """Return a degraded health diagnosis if one of the service's tasks has an error that its node keeps retrying before the
    start. Such a task has not failed yet, so it would otherwise look like normal progress.
    """
    if not view.ledger.underway.count(service.id):
        return None
    for task in view.tasks_of_service(service.id):
        status = view.status_of(task.id)
        if is_live(task) and service.iteration and status.reason:  # the engine reports this only for replicas
            return ServiceCondition(DEGRADED, ConditionKind.WAITING, task_name(view, service.name, task), status.error, task)
        if is_live(task) and status.error and TaskState.ASSIGNED <= status.state < TaskState.RUNNING:
            return ServiceCondition(
                DEGRADED,
                ConditionKind.UNDERWAY,
                f"{task_name(view, service.name, task)} is waiting to start",
                status.error,
                task,
            )
    return None


def _summary(view: View, service: Service, trouble: ServiceCondition) -> str:
    """Return the headline of a service's problem report, prefixed with the service name unless it already names a task."""
    if trouble.kind is ConditionKind.WAITING:
        # A task that has a node and no reason waits for a lost writer too.
        if trouble.task is not None and view.status_of(trouble.task.id).reason in (VOLUME_UNCHECKED, WRITER_LOST, ""):
            return f"{trouble.what} is waiting for its volume"
        return f"{trouble.what} can't be placed"
    names_task = trouble.task is not None and trouble.kind is not ConditionKind.PAUSED
    return trouble.what if names_task else f"{service.name}: {trouble.what}"


def _since(view: View, service: Service, trouble: ServiceCondition) -> Instant:
    """Return when the problem began. For a repeatedly failing task, that is its first failure."""
    if (task := trouble.task) is not None:
        return (task.failing_since if trouble.kind is ConditionKind.FAILING else None) or view.status_of(task.id).at
    rollout = view.rollouts.get(service.id)
    if trouble.kind is ConditionKind.PAUSED and rollout is not None:
        return rollout.progress_at  # when the rollout was paused
    return _last_event(view, "service.frozen", service.name)


def _last_event(view: View, kind: str, subject: str) -> Instant:
    found = [event.at for event in view.events_after(0) if (event.kind, event.subject) == (kind, subject)]
    return found[-1] if found else Instant(0)


def _remedies(view: View, service: Service, trouble: ServiceCondition) -> Remedies:
    logs = f"run `stackd logs {service.name}` to see the log"
    if trouble.task is not None and view.status_of(trouble.task.id).has_broken_credentials:
        return (REPAIR_CREDENTIALS.format(node=node_name(view, trouble.task.node_id)),)
    advice = (
        advice_on_entry_port(view, trouble.task, trouble.why) or advice_on(trouble.why)
        if trouble.kind in (ConditionKind.FAILING, ConditionKind.GIVEN_UP, ConditionKind.UNDERWAY)
        else None
    )
    if trouble.kind is ConditionKind.FAILING and (tier := find_broken_tier(view, service)) is not None:
        return (f"check {tier.name} first, on which it depends: `stackd why {tier.name}`", logs)
    if advice is not None:
        return format_advice(advice, service, node_name(view, trouble.task.node_id) if trouble.task is not None else "")
    again = Remedy(RemedyKind.RETRY, retry_step(view, service)).text
    fix = fix_of_stack(view, service.stack).text
    roll_back = ""
    if _has_working_target(service):
        roll_back = rollback_step(rollback_command(view, service))
    roll_back_stack = rollback_step(stack_rollback_command(view, service.stack)) if trouble.kind is ConditionKind.READY else ""
    if needed := needed_stack_down(view, service.stack):
        roll_back = roll_back_stack = check_needed_step(needed)
    match trouble.kind:
        case ConditionKind.WAITING if trouble.task is not None:
            return advice_on_placement(view, service, trouble.task)
        case ConditionKind.PAUSED if trouble.health != FAILED:
            return (f"run `stackd service resume {service.name}` to continue the update",)
        case ConditionKind.PAUSED if is_retryable(view, service):
            return (f"fix the reported error and run `stackd service resume {service.name}`", fix, roll_back)
        case ConditionKind.PAUSED:
            return (roll_back, fix, logs, again, port_switch(view, service))
        case ConditionKind.UNDERWAY:  # the task hasn't started, so it has no log
            return ("its node keeps trying; fix the reported error if it lasts",)
        case ConditionKind.READY:
            return (roll_back_stack, fix)
        case ConditionKind.UNREACHABLE:
            return ("open the path between the nodes as `stackd status` explains", "place the service on another node")
        case ConditionKind.TURN if any(blocker.error for blocker in update_blockers(view, service)):
            return ("fix the reported error", fix)
        case ConditionKind.TURN:
            return ("fix the service that it depends on",)
        case ConditionKind.FROZEN:
            return ("deploy the service again; stackd failed to process its current state",)
        case ConditionKind.GIVEN_UP if service.is_deployed_job:
            return (logs, again)
        case ConditionKind.GIVEN_UP:
            return (f"run `stackd service update --force {service.name}` to restart it", logs)
        case _ if trouble.task is not None and view.status_of(trouble.task.id).state is TaskState.REJECTED:
            fix = missing_host_entry_hint(view, service) or fix
            return (fix, f"run `stackd service ps {service.name}` to see which nodes were tried")
        case _ if (other := _stopped_neighbor(view, service)) is not None:
            return (f"check {other.name} first, which has no running task either: `stackd why {other.name}`", logs)
        case _ if needed:
            return (check_needed_step(needed), logs)
        case _ if _follows_update(view, service, trouble):
            return (logs, roll_back) if service.iteration else (roll_back, logs)
        case _:
            return (logs,)


def _stopped_neighbor(view: View, service: Service) -> Service | None:
    """Return another service of the stack that has lost all its tasks without crashing itself, such as a database whose node is
    down. It is the likely reason why `service` fails.
    """
    for other in view.services_of_stack(service.stack):
        if other is service or view.ledger.running.count(other.id) or not view.number_unplaced(other.id):
            continue
        if not other.iteration and any(view.status_of(task.id).running_at for task in view.tasks_of_service(other.id)):
            return other
    return None


def _has_working_target(service: Service) -> bool:
    return service.previous is not None and not service.previous.is_unproven


def _follows_update(view: View, service: Service, trouble: ServiceCondition) -> bool:
    """Return True if tasks began to fail so soon after an update that a rollback may help, and none follows by itself."""
    if not _has_working_target(service) or trouble.task is None or needed_stack_down(view, service.stack):
        return False
    revision = view.revisions.get(service.revision)
    if revision is not None and revision.may_revert and revision.state is RevisionState.ROLLING:
        return False
    return _since(view, service, trouble) - _updated_at(view, service) < RECENT_UPDATE_NS


def _updated_at(view: View, service: Service) -> Instant:
    """Return when the service's tasks last got a new spec, which is now while an update is in progress."""
    rollout = view.rollouts.get(service.id)
    return service.updated_at if rollout is None else rollout.completed_at or view.now


def _drift_problem(view: View, service: Service) -> ProblemView | None:
    """Return a problem report if a healthy service does not run what its stack file specifies, because it was rolled back or
    changed by hand. Otherwise return None.
    """
    rollout = view.rollouts.get(service.id)
    if rollout is None or not rollback_cause(view, service):
        if later_image_problem(view, service.stack, service.name):
            return None  # that problem says why a sync doesn't help
        return manual_change_problem(view, service)
    steps = [fix_of_stack(view, service.stack).text]
    if (source := view.sources.get(source_of(view, service.stack))) and (hold := hold_of(view, source, service.stack)):
        steps.append(f"to try the same one again, run `{retry_command(source.name, hold)}`")
    problem = ProblemView(
        level=KNOW,
        kind="rolled-back",
        subject=service.name,
        stack=service.stack,
        since=rfc3339(rollout.started_at),
        what=f"{service.name} was rolled back to its previous version",
        why=rollout.cause,
        revision=revision_label(view, service.revision),
        effect=describe_task_counts(view, service),
        source=source_of(view, service.stack),
    ).with_remedies(*steps, port_switch(view, service))
    return with_evidence(view, problem, _last_failed(view, service))


def _last_failed(view: View, service: Service) -> Task | None:
    """Return the task that best shows what was wrong with the newest spec other than the current one."""
    others = [task for task in view.tasks_of_service(service.id) if task.spec != service.spec]
    newest = max((task.spec_version for task in others), default=0)
    witness = find_witness(view, (task for task in others if task.spec_version == newest))
    return witness.task if witness is not None else None
