"""The problem of a source's service that was changed by hand, and the way to end it. No I/O.

A sync undoes such changes. It is never advised where it would bring back a version from which a person has rescued a service.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.views import KNOW, ProblemView, rfc3339
from stackd.base.ids import COMMIT_DIGITS
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.outcome.failure_evidence import find_witness
from stackd.engine.outcome.revisions import FAILURES, awaits_correction, latest_revision
from stackd.engine.state.model import Service, Stack
from stackd.engine.state.model.outcomes import CauseKind
from stackd.engine.state.view import View
from stackd.manager.views.releases.drift import has_left_definition, requested_release, rescued_services
from stackd.manager.views.releases.revisions import revision_label
from stackd.manager.views.releases.stack_results import release_evidence
from stackd.manager.views.remedies import fix_of_stack
from stackd.manager.views.replica_counts import describe_task_counts


def manual_change_problem(view: View, service: Service) -> ProblemView | None:
    """Return the problem of a service that a person has made differ from its files, or None."""
    stack = view.stacks.get(service.stack)
    if not service.override or stack is None or not has_left_definition(view, service):
        return None
    problem = ProblemView(
        level=KNOW,
        kind="by-hand",
        subject=service.name,
        stack=stack.name,
        since=rfc3339(service.updated_at),
        what=f"{service.name} was changed by hand",
        why=f"it differs from {stack.owner.file or 'its stack file'}",
        revision=revision_label(view, service.revision),
        effect=describe_task_counts(view, service),
        source=stack.owner.source,
        expected=True,
    )
    if service.name in stack.rescued:
        return _as_rescue(view, stack, service, problem)
    return with_undo_step(view, problem)


def with_undo_step(view: View, problem: ProblemView) -> ProblemView:
    """Give a problem about changes by hand the way to undo them. A suspended or held source doesn't sync."""
    name, stack = problem.source, problem.stack
    if rescued := ", ".join(rescued_services(view, stack)):
        if awaits_correction(view, stack):
            return problem.with_remedies(_await_release(name))
        return problem.with_remedies(f"{fix_of_stack(view, stack).text}; a sync would bring back what {rescued} has left")
    source = view.sources.get(name)
    if source is not None and source.hold is not None and (current := latest_revision(view, name)) is not None:
        rollback = f"stackd rollback {current.label[:COMMIT_DIGITS]} --source {name}"
        return problem.with_remedies(f"run `{rollback}` to undo the change")
    others = (row for row in view.stacks.values() if row.rescued and row.owner.source == name)
    spares_others = any(rescued_services(view, row.name) for row in others)
    sync = f"stackd sync {name} --stack {stack}" if spares_others else f"stackd sync {name}"
    if source is not None and source.suspension is not None:
        return problem.with_remedies(f"run `stackd source resume {name}` and `{sync}` to undo the change")
    if awaits_correction(view, stack):
        return problem.with_remedies(_await_release(name))
    return replace(problem, next=f"run `{sync}` to undo the change", is_ended_by_sync=not spares_others)


def _await_release(source: str) -> str:
    return f"the next release replaces the change; run `stackd source inspect {source}` to see why it isn't deployed yet"


def _as_rescue(view: View, stack: Stack, service: Service, problem: ProblemView) -> ProblemView:
    """Describe a service that has left the version in its files by a rollback, or while that was failing."""
    if current_rollback(view, service) is not None:
        problem = replace(problem, what=f"{service.name} was rolled back by hand")
    step = _await_release(problem.source) if awaits_correction(view, stack.name) else fix_of_stack(view, stack.name).text
    problem = replace(problem, next=step)
    cause, last_lines = _failure_left(view, service)
    if cause:
        return replace(problem, why=f"the version in {stack.owner.file} has failed: {cause}", evidence=last_lines)
    again = f"if the version in {stack.owner.file} was not at fault, run `stackd sync {problem.source} --stack {stack.name}`"
    return replace(problem, other_steps=(again,))


def _failure_left(view: View, service: Service) -> tuple[str, tuple[str, ...]]:
    """Return why the version that a service has left failed, and its last log lines. The reason is "" if none is known."""
    release = requested_release(view, service.stack)
    if release is not None and release.state in FAILURES:
        for failure in release_evidence(view, release):
            if failure.task.startswith(f"{service.name}."):
                return f"{failure.task}: {failure.message}", failure.last_lines
    others = [task for task in view.tasks_of_service(service.id) if task.spec != service.spec]
    newest = max((task.spec_version for task in others), default=0)
    failed = (task for task in others if task.spec_version == newest and view.status_of(task.id).has_failed)
    if (witness := find_witness(view, failed)) is not None:
        status = view.status_of(witness.task.id)
        return status.error, status.last_lines
    if release is None or release.cause is None:
        return "", ()
    if release.cause.kind is not CauseKind.ROLLED_BACK:
        return release.cause.message, ()
    # The rollback has replaced the stored cause, and no task has failed, as when no node fits.
    events = (event for event in reversed(view.events_after(0)) if event.kind == "revision.failed")
    own = (event for event in events if event.revision == release.revision and event.message.startswith(service.name))
    return next((event.message for event in own), ""), ()
