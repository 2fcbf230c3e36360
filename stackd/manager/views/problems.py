"""Problem reports for users: what is wrong, since when, the cause, the evidence and the next step.

All problem texts are composed here. `engine.slots.explain` diagnoses services, and agents report their node's faults. Status,
lists, `apply` and notifications all show these reports.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from stackd.api.views import ACT as ACT
from stackd.api.views import KNOW as KNOW
from stackd.api.views import ProblemView, SourceView, StackView, WaitView, rfc3339
from stackd.base.formatting import describe_principal
from stackd.base.ids import ServiceId
from stackd.base.time import MINUTE, Instant
from stackd.base.waiting import APPROVAL, LOSS_APPROVAL, NEW_COMMIT, RESUMPTION, WINDOW
from stackd.engine.admit.commands.retries import is_retryable
from stackd.engine.outcome.failure_evidence import find_witness
from stackd.engine.schedule.stuck_tasks import find_stuck_task
from stackd.engine.slots.health import DEGRADED, FAILED, PROGRESSING, ConditionKind, ServiceCondition, crash_loop_condition
from stackd.engine.slots.port_waits import find_port_wait
from stackd.engine.slots.slots import is_live
from stackd.engine.slots.update_order import update_blockers
from stackd.engine.state.holds import hold_of
from stackd.engine.state.model import Service, Task
from stackd.engine.state.outcomes import CauseKind
from stackd.engine.state.ownership import source_of
from stackd.engine.state.stops import Stop
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import RevisionState, TrialState, WaitReason
from stackd.engine.state.view import View
from stackd.gitops.broken_stacks import STACKS_SKIPPED
from stackd.gitops.git_hints import hint_for_git_error, is_host_outage
from stackd.manager.core.lookup import node_name
from stackd.manager.views.broken_tiers import find_broken_tier
from stackd.manager.views.canaries import canary_problem
from stackd.manager.views.drift import has_left_definition, rollback_cause
from stackd.manager.views.evidence import current_witness, pending_witness, symptom_problem, with_evidence
from stackd.manager.views.hints import (
    PORT_RULE_SWITCH,
    REPAIR_CREDENTIALS,
    advice_on,
    advice_on_entry_port,
    format_advice,
    retry_command,
    retry_step,
    rollback_command,
    rolls_back_stack,
    steps_after_rollback,
    undo_drift_step,
)
from stackd.manager.views.impact import SLOW_START_NS, Shortfall, find_shortfall
from stackd.manager.views.placement_advice import advice_on_placement
from stackd.manager.views.ports import with_port_switch
from stackd.manager.views.replica_counts import describe_task_counts
from stackd.manager.views.revisions import change_position, revision_label
from stackd.manager.views.service_health import failure_cause, has_no_node, unavailable_nodes
from stackd.manager.views.tasks import task_name

Troubles = Mapping[ServiceId, ServiceCondition | None]
"""The reason why each service has not converged, or None if it has."""

COMMIT_DIGITS = 12
"""Number of commit ID characters shown to users."""

PERSISTENT_FAILURES = 3
"""Number of consecutive failures after which a failure is considered persistent."""

RECENT_UPDATE_NS = 10 * MINUTE
"""A failure that begins within this time after an update may be caused by it, so a rollback is suggested."""

_CAUSES_FIRST = {"restore": -1, "volume": 0, "duplicate-node": 0, "node": 0, "disk": 0, "waiting": 1, "unavailable": 1}
"""Rank of the kinds of problems that tend to cause others, and are therefore listed above them."""


_EXPECTED = ("suspended", "held", "window", "promotion", "image")
"""Kinds of warnings about a git source that only reflect an operator's decision."""


def by_urgency(problems: Iterable[ProblemView]) -> tuple[ProblemView, ...]:
    """Sort the problems for `stackd status`: those that need action before the informational ones, then likely causes
    before their effects, then the newest first.
    """
    latest_first = sorted(dict.fromkeys(problems), key=lambda one: one.since or "", reverse=True)
    return tuple(sorted(latest_first, key=lambda one: (one.level != ACT, _CAUSES_FIRST.get(one.kind, 2))))


# Services.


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
        what=_summary(service, trouble),
        why="; ".join(filter(None, (trouble.why, trouble.wait))),
        next=_next_step(view, service, trouble),
        revision=revision_label(view, service.revision),
        file=file,
        line=line,
        effect=describe_task_counts(view, service),
        source=source_of(view, service.stack),
        follows_update=_follows_update(view, service, trouble),
        rolls_back_stack=rolls_back_stack(view, service),
        expected=trouble.health == PROGRESSING and not needs_action,  # a user has paused the update
    )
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
        next=symptom.next if symptom else _next_for_wait(view, service),
        revision=revision_label(view, service.revision),
        effect=describe_task_counts(view, service),
        source=source_of(view, service.stack),
    )
    return with_evidence(view, problem, task)


def _next_for_wait(view: View, service: Service) -> str:
    if find_port_wait(view, service):
        override = " --override" if source_of(view, service.stack) else ""
        discard = f"stackd service rollback {service.name}{override}"
        return f"correct the route's port, or discard the change with `{discard}`; {PORT_RULE_SWITCH}"
    return f"run `stackd why {service.name}` to see what its tasks are waiting for"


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


def _summary(service: Service, trouble: ServiceCondition) -> str:
    """Return the headline of a service's problem report, prefixed with the service name unless it already names a task."""
    if trouble.kind is ConditionKind.WAITING:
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


def _next_step(view: View, service: Service, trouble: ServiceCondition) -> str:
    logs = f"run `stackd logs {service.name}` to see the log"
    if trouble.task is not None and view.status_of(trouble.task.id).has_broken_credentials:
        return REPAIR_CREDENTIALS.format(node=node_name(view, trouble.task.node_id))
    advice = (
        advice_on_entry_port(view, trouble.task, trouble.why) or advice_on(trouble.why)
        if trouble.kind in (ConditionKind.FAILING, ConditionKind.GIVEN_UP, ConditionKind.UNDERWAY)
        else None
    )
    if trouble.kind is ConditionKind.FAILING and (tier := find_broken_tier(view, service)) is not None:
        return f"check {tier.name} first, on which it depends and which doesn't work either; {logs}"
    if advice is not None:
        return format_advice(advice, service, node_name(view, trouble.task.node_id) if trouble.task is not None else "")
    again = f"if the cause is gone, {retry_step(view, service)}"
    match trouble.kind:
        case ConditionKind.WAITING if trouble.task is not None:
            return advice_on_placement(view, service, trouble.task)
        case ConditionKind.PAUSED if trouble.health != FAILED:
            return f"run `stackd service resume {service.name}` to continue the update"
        case ConditionKind.PAUSED if is_retryable(view, service):
            retry = f"fix the reported error and run `stackd service resume {service.name}`, or deploy a version that works"
            return f"{retry}, or roll back with `{rollback_command(view, service)}`" if _has_working_target(service) else retry
        case ConditionKind.PAUSED if not _has_working_target(service):
            return with_port_switch(view, service, f"deploy a version that works; {logs}; {again}")
        case ConditionKind.PAUSED:
            hint = f"deploy a version that works, or roll back with `{rollback_command(view, service)}`"
            return with_port_switch(view, service, f"{hint}; {again}")
        case ConditionKind.UNDERWAY:  # the task hasn't started, so it has no log
            return "its node keeps trying; fix the reported error if it lasts"
        case ConditionKind.READY:
            return f"deploy a version that works, or roll back with `stackd rollback {service.stack}`"
        case ConditionKind.UNREACHABLE:
            return "open the path between the nodes as `stackd status` explains, or place the service on another node"
        case ConditionKind.TURN if any(blocker.error for blocker in update_blockers(view, service)):
            return "fix the reported error, or deploy a version that works"
        case ConditionKind.TURN:
            return "fix the service that it depends on, or deploy a version that works"
        case ConditionKind.FROZEN:
            return "deploy the service again; stackd failed to process its current state"
        case ConditionKind.GIVEN_UP if service.is_deployed_job:
            return f"{logs}; {again}"
        case ConditionKind.GIVEN_UP:
            return f"{logs}; run `stackd service update --force {service.name}` to restart it"
        case _ if trouble.task is not None and view.status_of(trouble.task.id).state is TaskState.REJECTED:
            return f"fix the reported error; run `stackd service ps {service.name}` to see which nodes were tried"
        case _ if (other := _stopped_neighbor(view, service)) is not None:
            return f"check {other.name} first, which has no running task either; {logs}"
        case _ if _follows_update(view, service, trouble):
            return f"{logs}; run `{rollback_command(view, service)}` to return to the previous version"
        case _:
            return logs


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
    if not _has_working_target(service) or trouble.task is None:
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
    stack = view.stacks.get(service.stack)
    if rollout is not None and rollback_cause(view, service):
        kind, since, why = "rolled-back", rollout.started_at, rollout.cause
        what, then = "was rolled back to its previous version", "deploy a version that works"
        if (source := view.sources.get(source_of(view, service.stack))) and (hold := hold_of(view, source, service.stack)):
            then += f"; to try the same one again, run `{retry_command(source.name, hold)}`"
        then = with_port_switch(view, service, then)
    elif service.override and stack is not None and has_left_definition(view, service):
        kind, since, why = "by-hand", service.updated_at, f"it differs from {stack.owner.file or 'its stack file'}"
        what, then = "was changed by hand", undo_drift_step(view, stack.owner.source, stack.name)
    else:
        return None
    problem = ProblemView(
        level=KNOW,
        kind=kind,
        subject=service.name,
        stack=service.stack,
        since=rfc3339(since),
        what=f"{service.name} {what}",
        why=why,
        next=then,
        revision=revision_label(view, service.revision),
        effect=describe_task_counts(view, service),
        source=source_of(view, service.stack),
        expected=kind == "by-hand",
    )
    return with_evidence(view, problem, _last_failed(view, service)) if kind == "rolled-back" else problem


def _last_failed(view: View, service: Service) -> Task | None:
    """Return the task that best shows what was wrong with the newest spec other than the current one."""
    others = [task for task in view.tasks_of_service(service.id) if task.spec != service.spec]
    newest = max((task.spec_version for task in others), default=0)
    witness = find_witness(view, (task for task in others if task.spec_version == newest))
    return witness.task if witness is not None else None


# Sources and stacks.


def _promotion_step(source: SourceView, wait: WaitView) -> str:
    """Return what a user can do about a stack that waits for its own promotion."""
    approve = f"stackd approve {source.name} --stack {wait.stack}"
    match wait.trial:
        case TrialState.HEALTHY:
            return f"run `{approve} --now` to deploy them immediately"
        case TrialState.HOTFIX:
            return f"merge the hotfix; once {source.after} runs it, run `{approve}`"
        case TrialState.LINKED:
            return f"run `stackd source inspect {source.name}` to see all that waits"
    return f"run `stackd history --source {source.after}` for details"


def source_problems(source: SourceView, since: str | None = None) -> Iterator[ProblemView]:
    """Yield the problems of a git repository or directory that the cluster deploys from, such as sync errors and commits that
    await approval. `since` is the time at which they were detected.
    """

    def problem(
        kind: str,
        level: str,
        what: str,
        why: str,
        then: str = "",
        code: str = "",
        since: str | None = since,
        effect: str = "",
    ) -> ProblemView:
        return ProblemView(
            level=level,
            kind=kind,
            code=code,
            subject=source.name,
            since=since,
            what=what,
            why=why,
            next=then,
            revision=source.seen,
            effect=effect,
            source=source.name,
            expected=level == KNOW and kind in _EXPECTED,
        )

    if source.suspended is not None:
        why = source.suspended.reason or f"suspended by {describe_principal(source.suspended.principal)}"
        then = RESUMPTION.hint(source.name)
        yield problem("suspended", KNOW, f"source {source.name} is suspended", why, then)
        return
    skipped = [one for one in source.skipped if one.stack] if source.error_code == STACKS_SKIPPED else []
    for one in skipped:
        what, then = f"stack {one.stack} of source {source.name} was skipped", f"fix the error in {one.path}"
        found = problem("source", ACT, what, one.reason, then, source.error_code, effect="the other stacks are deployed")
        yield msgspec.structs.replace(found, subject=one.stack, stack=one.stack)
    if source.error and not skipped:
        what, then = _describe_sync_error(source)
        yield problem("source", ACT, what, source.error, then, source.error_code, effect="running services are not affected")
    if source.hold is not None:
        what = f"source {source.name} was rolled back to {source.label[:COMMIT_DIGITS]}, and is {NEW_COMMIT.state}"
        commit, has_failed = source.hold.commit[:COMMIT_DIGITS], source.hold.is_automatic
        went = (
            f"commit {commit} has failed"
            if has_failed
            else f"{describe_principal(source.hold.principal)} rolled back from {commit}"
        )
        stacks = ", ".join(source.held_stacks)
        why = f"{went}; each rolled back stack ({stacks}) waits for a change of its own" if stacks else went
        yield problem(
            "held",
            ACT if has_failed else KNOW,
            what,
            why,
            steps_after_rollback(source, commit, has_failed=has_failed),
            since=source.hold.at,
        )
    if source.awaits:
        what = f"commit {source.awaits[:COMMIT_DIGITS]} of source {source.name} is {APPROVAL.state}"
        waiting = [wait for wait in source.waits if wait.reason == WaitReason.APPROVAL]
        stacks = ", ".join(wait.stack for wait in waiting if wait.stack)
        why = (
            f"the source's settings require approval for {stacks}"
            if stacks
            else "the source requires approval for every commit"
            if source.needs_approval
            else "it does not descend from the deployed commit"
        )
        began = min((wait.since for wait in waiting if wait.since), default=since)
        yield problem("approval", ACT, what, why, APPROVAL.hint(source.name), since=began)
    for wait in source.waits:
        if wait.reason == WaitReason.WINDOW:
            what = f"changes to {wait.stack} are waiting for their deployment window"
            why = f"the window opens at {wait.until}" if wait.until else "the window never opens"
            then = WINDOW.hint(source.name)
            yield problem("window", KNOW, what, why, then, since=wait.since)
        elif wait.reason == WaitReason.PROMOTION:
            what = f"changes to {wait.stack} are waiting for their promotion to {source.name}"
            why = f"{wait.message} until {wait.until}" if wait.until else wait.message
            found = problem("promotion", KNOW, what, why, _promotion_step(source, wait), since=wait.since)
            yield msgspec.structs.replace(found, stack=wait.stack)
        elif wait.reason == WaitReason.IMAGE:
            what = f"commit {source.seen[:COMMIT_DIGITS]} of source {source.name} is waiting for the image {wait.image}"
            why = f"its registry doesn't have it yet; the wait ends at {wait.until}"
            then = f"push the image, or run `stackd approve {source.name} --now` if the nodes have it"
            yield problem("image", KNOW, what, why, then, since=wait.since, effect="the current release keeps running")
    if (promotion := source.promotion) is not None:
        why = f"it deploys only commits that have converged on {promotion.after} and stayed healthy there"
        now = f"run `stackd approve {source.name} --now` to deploy it immediately"
        then = now if promotion.state == "healthy" else f"run `stackd history --source {promotion.after}` for details"
        yield problem("promotion", KNOW, f"{source.name}: {promotion.message}", why, then)
    if source.held_prune:
        place = "location, environment or suffix" if source.environment or source.suffix else "location"
        lost = f"points to a new {place}, which lacks" if source.moved else "no longer has"
        what = f"source {source.name} {lost} {', '.join(source.held_prune)}"
        then = f"run `stackd sync {source.name} --approve-prune` to remove them, or restore their files to keep them"
        yield problem("held-back", ACT, what, f"the removal is {LOSS_APPROVAL.state}", then, effect="the stacks keep running")
    if source.untold:
        then = f"correct the address or token; if the source has `notify` targets, run `stackd source notify {source.name}`"
        yield problem("news", KNOW, f"notifications for source {source.name} are failing", source.untold, then)
    for warning in source.warnings:
        yield problem("source", KNOW, f"source {source.name}", warning)


def notification_problems(view: View) -> Iterator[ProblemView]:
    """Yield a warning if notifications to the cluster-wide targets cannot be delivered."""
    if view.cluster is not None and view.cluster.notify_error:
        then = "correct the target, then run `stackd cluster notify` to test it"
        what = "cluster-wide notifications are failing"
        yield ProblemView(level=KNOW, kind="news", subject="cluster", what=what, why=view.cluster.notify_error, next=then)


def stack_problems(stack: StackView) -> Iterator[ProblemView]:
    """Yield the warnings of an otherwise healthy stack as problems."""
    for warning in stack.warnings:
        yield ProblemView(
            level=KNOW, kind="warning", subject=stack.name, stack=stack.name, what=warning.message, next=warning.hint
        )


def _describe_sync_error(source: SourceView) -> tuple[str, str]:
    """Return the summary of a source's error, and the next step."""
    code = source.error_code
    git_hint = hint_for_git_error(source.name, code, source.error)
    if is_host_outage(code, source.error):
        return f"the git host of source {source.name} is unavailable", git_hint
    if code.startswith("volume."):
        what = f"commit {source.seen[:COMMIT_DIGITS]} of source {source.name} is waiting for a decision about data"
        return what, "push a commit that keeps the data, or run the command in the message"
    what = f"source {source.name} cannot be synced"
    if code.startswith("source.git."):
        return what, git_hint or f"stackd retries automatically, or run `stackd sync {source.name}` to retry now"
    if code.startswith("spec."):
        return what, "fix the error in the source; run `stackd validate` to list all errors"
    return what, "fix the error in the source"
