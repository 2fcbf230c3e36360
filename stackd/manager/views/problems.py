"""What isn't as it should be, in words: what, since when, why, with what evidence, and what to do next.

The one home of these sentences. What troubles a service is found by `engine.slots.explain`, what a node says of itself by its
agent; status, lists, `apply` and whoever notifies people repeat what is said here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from stackd.api.agent.messages import TAKES_NO_NAMES
from stackd.api.views import ProblemView, SourceView, StackView, rfc3339
from stackd.base.ids import ServiceId
from stackd.base.time import Instant
from stackd.engine.schedule.refused import refusal_of
from stackd.engine.slots.explain import DEGRADED, FAILED, PROGRESSING, Kind, Trouble
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import SYSTEM, NodeState, RolloutState, WaitReason
from stackd.engine.state.view import View
from stackd.gitops.advice import advice_on_git
from stackd.manager.core.lookup import node_name
from stackd.manager.views.hints import advice_on, advice_on_node, told
from stackd.manager.views.placement import change_for
from stackd.manager.views.replica_counts import tasks_that_run
from stackd.manager.views.revisions import place_in, revision_label
from stackd.manager.views.tasks import named

Troubles = Mapping[ServiceId, Trouble | None]
"""What keeps services from being converged; None for those that are."""

COMMIT_DIGITS = 12
"""As much of a commit's id as people are shown."""

ACT = "act"
KNOW = "know"

LASTING_FROM = 3
"""Failures in a row after which nobody expects any more that it passes."""

_ENDED_BADLY = (TaskState.FAILED, TaskState.REJECTED)
_ROLLED_BACK = (RolloutState.ROLLBACK_STARTED, RolloutState.ROLLBACK_PAUSED, RolloutState.ROLLBACK_COMPLETED)

_NEXT_FOR_NO_NODE = {
    "schedule.constraints": "change the constraints, or label a node: `stackd node update --label-add KEY=VALUE NODE`",
    "schedule.resources": "lower what the service reserves, or add a node",
    "schedule.max_per_node": "raise `max_replicas_per_node`, or add a node",
    "schedule.port_in_use": "publish another port, or add a node",
    "schedule.volume_elsewhere": "bring that node back, or do without the data: `stackd volume release NAME`",
    "schedule.volume_stale": "say which data counts: `stackd volume ls`, then `stackd volume release --to NODE NAME`",
}
"""What to do about a task that finds no node, by the reason of that, where the nodes aren't compared."""

_NEXT_FOR_NODE = "`stackd node inspect {}` shows more"
_NEXT_FOR_DOWN = "start it, or its stackd, again; if it is gone for good: `stackd node rm {}`"

_INSTEAD = {"schedule.constraints": "change the constraints", "schedule.volume_elsewhere": "", "schedule.volume_stale": ""}
"""The other way out; for all that isn't named it is another node."""


def by_urgency(problems: Iterable[ProblemView]) -> tuple[ProblemView, ...]:
    """What needs a person first, and of that the latest."""
    latest_first = sorted(problems, key=lambda one: one.since or "", reverse=True)
    return tuple(sorted(latest_first, key=lambda one: one.level != ACT))


# Services.


def service_problem(view: View, service: Service, trouble: Trouble | None) -> ProblemView | None:
    """What is wrong with a service that `trouble` keeps from being converged, or that isn't what was asked for. None if it is
    well, or on its way to that."""
    if service.removing:
        return None
    if trouble is not None and trouble.health == PROGRESSING and trouble.kind is Kind.UNDERWAY:
        trouble = _held_up(view, service)
    if trouble is None or (trouble.health == PROGRESSING and trouble.kind is not Kind.PAUSED):
        return _difference(view, service)
    task = trouble.task
    file, line = place_in(view, service.revision, service.name)
    is_lasting = trouble.kind is Kind.FAILING and task is not None and task.failures + 1 >= LASTING_FROM
    needs_somebody = is_lasting or trouble.health == FAILED or refusal_of(view, service) is not None
    needs_somebody = needs_somebody or (trouble.kind is Kind.UNDERWAY and advice_on(trouble.why) is not None)
    return ProblemView(
        level=ACT if needs_somebody else KNOW,
        kind=trouble.kind.value,
        code=view.status_of(task.id).reason if task is not None else "",
        subject=service.name,
        stack=service.stack,
        since=rfc3339(_since(view, service, trouble)),
        what=_what(service, trouble),
        why=trouble.why,
        evidence=_evidence(view, task),
        next=_next(view, service, trouble),
        revision=revision_label(view, service.revision),
        file=file,
        line=line,
        effect=tasks_that_run(view, service),
    )


def _held_up(view: View, service: Service) -> Trouble | None:
    """What a node says of a task that doesn't get on there. It goes on trying, so nothing has failed yet."""
    if not view.ledger.underway.count(service.id):
        return None
    for task in view.tasks_of_service(service.id):
        status = view.status_of(task.id)
        if is_live(task) and status.error and TaskState.ASSIGNED <= status.state < TaskState.RUNNING:
            return Trouble(DEGRADED, Kind.UNDERWAY, f"{named(view, service.name, task)} doesn't get on", status.error, task)
    return None


def _what(service: Service, trouble: Trouble) -> str:
    """The same as the service says of itself, made whole where only a task is named."""
    if trouble.kind is Kind.WAITING:
        return f"{trouble.what} can't be placed"
    return trouble.what if trouble.what.startswith(f"{service.name}.") else f"{service.name}: {trouble.what}"


def _since(view: View, service: Service, trouble: Trouble) -> Instant:
    """Since when it is so; for a task that fails again and again, when that began."""
    if (task := trouble.task) is not None:
        return (task.failing_since if trouble.kind is Kind.FAILING else None) or view.status_of(task.id).at
    rollout = view.rollouts.get(service.id)
    if trouble.kind is Kind.PAUSED and rollout is not None:
        return rollout.progress_at  # when it was found not to get on
    return _last_event(view, "service.frozen", service.name)


def _last_event(view: View, kind: str, subject: str) -> Instant:
    found = [event.at for event in view.events_after(0) if (event.kind, event.subject) == (kind, subject)]
    return found[-1] if found else Instant(0)


def _evidence(view: View, task: Task | None) -> tuple[str, ...]:
    """What the task itself said last."""
    return view.status_of(task.id).last_lines if task is not None else ()


def _next(view: View, service: Service, trouble: Trouble) -> str:
    logs = f"`stackd service logs {service.name}` shows its log"
    advice = advice_on(trouble.why) if trouble.kind in (Kind.FAILING, Kind.GIVEN_UP, Kind.UNDERWAY) else None
    if advice is not None:
        return told(advice, service, node_name(view, trouble.task.node_id) if trouble.task is not None else "")
    match trouble.kind:
        case Kind.WAITING if trouble.task is not None:
            return _next_for_no_node(view, service, trouble.task)
        case Kind.PAUSED if trouble.health != FAILED:
            return f"`stackd service resume {service.name}` goes on with it"
        case Kind.PAUSED:
            return f"deploy a version that works, or go back: `{_way_back(view, service)}`"
        case Kind.TURN:
            return "mend what it waits for, or deploy a version that works"
        case Kind.FROZEN:
            return "deploy it again; stackd could not deal with it as it is"
        case Kind.GIVEN_UP:
            return f"{logs}; `stackd service update --force {service.name}` starts it again"
        case _ if trouble.task is not None and view.status_of(trouble.task.id).state is TaskState.REJECTED:
            return f"mend what the message names; `stackd service ps {service.name}` shows where it was tried"
        case _ if service.previous is not None:
            return f"{logs}; `stackd service rollback {service.name}` goes back to the version before"
        case _:
            return logs


def _way_back(view: View, service: Service) -> str:
    """To the last revision where a source is followed: else the service would differ from it."""
    stack = view.stacks.get(service.stack)
    if stack is None or not stack.owner.source:
        return f"stackd service rollback {service.name}"
    return "stackd rollback" + (f" --source {stack.owner.source}" if len(view.sources) > 1 else "")


def _next_for_no_node(view: View, service: Service, task: Task) -> str:
    code = view.status_of(task.id).reason
    all_nodes = f"`stackd why {service.name}` compares the nodes"
    if change := change_for(view, service, task):
        instead = _INSTEAD.get(code, "add a node")
        return f"{change}{f', or {instead}' if instead else ''}; {all_nodes}"
    return f"{told}; {all_nodes}" if (told := _NEXT_FOR_NO_NODE.get(code)) else all_nodes


def is_rolled_back(view: View, service: Service) -> bool:
    """Whether the service runs, or returns to, an earlier spec than the one that was last asked for."""
    rollout = view.rollouts.get(service.id)
    return rollout is not None and rollout.state in _ROLLED_BACK and rollout.spec_version == service.spec_version


def _difference(view: View, service: Service) -> ProblemView | None:
    """A service that runs well, but isn't what its file says."""
    rollout = view.rollouts.get(service.id)
    stack = view.stacks.get(service.stack)
    if rollout is not None and rollout.cause and is_rolled_back(view, service):
        kind, since, why = "rolled-back", rollout.started_at, rollout.cause
        what, then = "runs the version before the last one", "deploy a version that works"
    elif service.override and stack is not None:
        kind, since, why = "by-hand", service.updated_at, f"{stack.owner.file or 'its file'} says otherwise"
        what, then = "was changed by hand", f"`stackd sync {stack.owner.source}` takes that back"
    else:
        return None
    return ProblemView(
        level=KNOW,
        kind=kind,
        subject=service.name,
        stack=service.stack,
        since=rfc3339(since),
        what=f"{service.name} {what}",
        why=why,
        evidence=_evidence(view, _last_failed(view, service)) if kind == "rolled-back" else (),
        next=then,
        revision=revision_label(view, service.revision),
        effect=tasks_that_run(view, service),
    )


def _last_failed(view: View, service: Service) -> Task | None:
    """The last task that failed with another spec than the present one."""
    failed = [task for task in view.tasks_of_service(service.id) if task.spec != service.spec]
    failed = [task for task in failed if view.status_of(task.id).state in _ENDED_BADLY]
    return max(failed, key=lambda task: task.version, default=None)


# Everything else.


def node_problems(view: View) -> Iterator[ProblemView]:
    """What nodes say of themselves, or is said of those that are silent."""
    for status in view.node_statuses.values():
        if not status.message:
            continue
        name, is_ready, is_down = node_name(view, status.id), status.state is NodeState.READY, status.state is NodeState.DOWN
        is_shut = TAKES_NO_NAMES in status.message
        yield ProblemView(
            level=KNOW if is_ready and not is_shut else ACT,
            kind="node",
            subject=name,
            since=rfc3339(status.at),
            what=f"node {name}{'' if is_ready else f' is {status.state}'}",
            why=status.message,
            next=advice_on_node(name, status.message) or (_NEXT_FOR_DOWN if is_down else _NEXT_FOR_NODE).format(name),
            effect="other nodes take over its tasks, where they can" if is_down else "",
        )


def source_problems(source: SourceView, since: str | None = None) -> Iterator[ProblemView]:
    """What is wrong with a source; `since` is when that was found."""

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
        )

    if source.suspended is not None:
        why = source.suspended.reason or f"{source.suspended.principal} has said so"
        then = f"`stackd source resume {source.name}` goes on with it"
        yield problem("suspended", KNOW, f"source {source.name} isn't followed for now", why, then)
        return
    if source.error:
        then = advice_on_git(source.name, source.error_code, source.error) or "mend it there"
        if source.error_code.startswith("spec."):
            then = "mend it there; `stackd validate` shows all errors"
        what, effect = f"source {source.name} can't be followed", "what runs stays as it is"
        yield problem("source", ACT, what, source.error, then, source.error_code, effect=effect)
    if source.hold is not None:
        what = f"source {source.name} is held at {source.label[:COMMIT_DIGITS]}"
        commit, has_failed = source.hold.commit[:COMMIT_DIGITS], source.hold.principal == str(SYSTEM)
        went = f"commit {commit} has failed" if has_failed else f"{source.hold.principal} went back from {commit}"
        why = f"{went}; a newer commit ends that"
        yield problem(
            "held",
            ACT if has_failed else KNOW,
            what,
            why,
            f"`stackd source resume {source.name}` follows its present commit again",
        )
    if source.awaits:
        what = f"commit {source.awaits[:COMMIT_DIGITS]} of source {source.name} waits for an approval"
        waiting = [wait for wait in source.waits if wait.reason == WaitReason.APPROVAL]
        stacks = ", ".join(wait.stack for wait in waiting if wait.stack)
        why = f"the source's settings ask for one for {stacks}" if stacks else "the source needs one for each commit"
        began = min((wait.since for wait in waiting if wait.since), default=since)
        yield problem("approval", ACT, what, why, f"`stackd approve {source.name}`", since=began)
    for wait in source.waits:
        if wait.reason == WaitReason.WINDOW:
            what = f"changes of {wait.stack} wait for their window"
            why = f"it opens at {wait.until}" if wait.until else "it never opens"
            then = f"`stackd approve {source.name} --now` deploys them at once"
            yield problem("window", KNOW, what, why, then, since=wait.since)
    if source.held_prune:
        lost = "leads to another place than before, which lacks" if source.moved else "no longer has"
        what = f"source {source.name} {lost} {', '.join(source.held_prune)}"
        then = f"`stackd sync {source.name} --approve-prune` removes them; bring their files back to keep them"
        yield problem("held-back", ACT, what, "the removal is held back until somebody approves it", then, effect="they run on")
    if source.untold:
        yield problem("news", KNOW, f"news of source {source.name} don't reach everybody", source.untold)
    for warning in source.warnings:
        yield problem("source", KNOW, f"source {source.name}", warning)


def stack_problems(stack: StackView) -> Iterator[ProblemView]:
    """What people should know of a stack although it is healthy."""
    for warning in stack.warnings:
        yield ProblemView(
            level=KNOW, kind="warning", subject=stack.name, stack=stack.name, what=warning.message, next=warning.hint
        )
