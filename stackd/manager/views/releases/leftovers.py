"""Describes what remains of a stack's failed release: the services that still run it, and the jobs that it has completed.

Errors of waiting commands and the problem in `status` both quote this. No I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.control.revisions import RemainsView, rollback_step
from stackd.api.views import ACT, KNOW, ProblemView, ServiceResultView, describe_updates, describe_versions, rfc3339
from stackd.base.ids import SpecDigest
from stackd.base.remedies import Remedy, RemedyKind
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.outcome.staying_services import has_data_in_container, has_opened_volumes
from stackd.engine.outcome.write_checks import explain_verdict
from stackd.engine.slots.readiness import is_running_and_healthy
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.definitions import has_program
from stackd.engine.state.releases.history import (
    is_reverted_by_settings,
    last_served_stack,
    rejected_release,
    rollback_targets,
)
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View
from stackd.manager.views.needed_outages import needed_stack_down
from stackd.manager.views.releases.failure_advice import advise_on_failure
from stackd.manager.views.releases.rejected_values import returned_secrets
from stackd.manager.views.releases.service_results import releases_in_effect, service_results
from stackd.manager.views.releases.stack_results import release_evidence
from stackd.manager.views.remedies import data_rollback_step, fix_of_stack


class _Holdover(NamedTuple):
    """A service that has the program of a failed release, with the version that had served before, if any."""

    service: Service
    old: ServiceManifest | None


def remains_of(view: View, stack: str, *, described: str = "") -> RemainsView | None:
    """Return what is left of a stack's last release if that has failed, or of the one that was last rolled back.

    `described` names a service of which the caller says itself whether it runs, and what it waits for.
    """
    history = view.stored_releases(stack)
    if not history or stack not in view.stacks:
        return None
    current = history[-1]
    is_undone = bool(current.restores)
    failed = rejected_release(history) if is_undone else current
    if failed is None:
        return None
    if not is_undone and (failed.cause is None or failed.has_worked):
        return None
    holdovers = list(_find_holdovers(view, history[: history.index(failed) + 1]))
    results = service_results(view, (release for release in releases_in_effect(view, [stack]) if release == failed))
    notes = [] if is_undone else describe_versions(results, ["previous"])  # the report of a rollback says so itself
    notes += _describe_holdovers(view, failed, holdovers, results)
    notes += describe_versions([result for result in results if result.service != described], ["nothing"])
    notes += describe_updates([result for result in results if result.service != described or result.is_changing])
    if current.not_started:
        notes.insert(0, _describe_failed_start(current))
    if is_undone and failed.served is not None:
        notes += (f"{stack}_{job} has completed, and is not undone" for job in failed.served.completed_jobs)
    steps = [*advise_on_failure(view, failed), data_rollback_step(view, stack)]
    for secret in returned_secrets(view, history[: history.index(failed) + 1]):
        notes.append(f"release {failed.number} brought back the value of the secret {secret.name} that was rolled back")
        if not secret.stack:  # the others are in the stack's files
            steps.append(Remedy(RemedyKind.SECRET, secret.name).text)
    advice = tuple(dict.fromkeys(filter(None, steps)))
    if not (holdovers or notes or advice or results):
        return None
    is_pointless = bool(current.not_started) or (is_undone and not current.stayed)
    is_pointless = is_pointless or bool(needed_stack_down(view, stack))
    can_return = bool(holdovers) and not is_pointless and any(rollback_targets(view, history))
    return RemainsView(
        stack=stack,
        revision=failed.revision,
        services=tuple(holdover.service.name for holdover in holdovers),
        message="; ".join(notes),
        rollback=f"stackd rollback {stack}" if can_return else "",
        has_newer_data=any(has_opened_volumes(view, *holdover) for holdover in holdovers if holdover.old is not None),
        advice=advice,
    )


def _find_holdovers(view: View, history: Sequence[Release]) -> Iterator[_Holdover]:
    """Yield the services that run a program which the last release in `history` has brought."""
    failed = view.manifests.get(history[-1].manifest)
    before = last_served_stack(view, history)
    if failed is None or before is None:
        return
    earlier = {old.name: old for old in before.services}
    for wanted in failed.stack.services:
        service = view.service_named(f"{failed.stack.name}_{wanted.name}")
        if service is None or service.is_deployed_job or service.stop is not None:
            continue
        old = earlier.get(wanted.name)
        brought = (spec for spec in _lasting_specs(view, service) if has_program(view, service, spec, wanted))
        if any(old is None or not has_program(view, service, spec, old) for spec in brought):
            yield _Holdover(service, old)


def _lasting_specs(view: View, service: Service) -> set[SpecDigest]:
    """Return a service's spec, and those of the tasks that keep serving because the change to it has failed."""
    if outcome_of(view, service).cause is None:
        return {service.spec}
    serving = (task for task in view.each_task_of_service(service.id) if is_live(task) and is_running_and_healthy(view, task))
    return {service.spec, *(task.spec for task in serving)}


def _describe_holdovers(
    view: View, failed: Release, holdovers: Sequence[_Holdover], results: Sequence[ServiceResultView]
) -> Iterator[str]:
    """Name the services that have the failed release, in all replicas or in some."""
    with_data = [holdover.service.name for holdover in holdovers if has_opened_volumes(view, *holdover)]
    in_containers = [holdover.service.name for holdover in holdovers if has_data_in_container(view, *holdover)]
    elsewhere = {result.service for result in results if result.runs != "new" or result.is_changing}
    named = {*with_data, *in_containers}
    others = [holdover.service.name for holdover in holdovers if holdover.service.name not in {*named, *elsewhere}]
    if others:
        yield f"still on the failed release {failed.number}: {', '.join(others)}"
    if with_data:
        yield f"still on the failed release {failed.number}, which may have changed their volumes: {', '.join(with_data)}"
    if in_containers:
        yield f"still on the failed release {failed.number}, because their new containers have data: {', '.join(in_containers)}"
    for service, _ in holdovers:
        if service.write_check is not None and service.write_check.verdict is not None:
            yield explain_verdict(service, service.write_check.verdict)
    unnamed = [result for result in results if result.service not in {*named, *others}]
    yield from describe_versions(unnamed, ["new"])
    yield from describe_versions(results, ["both"])


def describe_return(current: Release) -> str:
    """Say how far the rollback that is a stack's `current` release has come. The text ends with its target."""
    if current.state in (RevisionState.FAILED, RevisionState.ROLLED_BACK):
        progress = "has failed to return to"
    elif current.stayed:
        progress = "is only partly back on"
    elif current.state is RevisionState.ROLLING:
        progress = "is returning to"
    else:
        progress = "is back on"
    return f"{current.stack} {progress} release {current.restores}"


def _describe_failed_start(current: Release) -> str:
    names = ", ".join(f"{current.stack}_{key}" for key in current.not_started)
    return f"the previous version of {names} didn't work"


def with_remains(problem: ProblemView, remains: RemainsView) -> ProblemView:
    """Add what is left of a failed release to the problem that describes it."""
    remedies = list(problem.remedies)
    if remains.rollback:
        rollback = rollback_step(remains.rollback)
        if rollback not in remedies:
            has_known_cure = bool(problem.memory_limit_bytes)
            remedies.insert(1 if has_known_cure else 0, rollback)
        if remains.has_newer_data:
            remedies[remedies.index(rollback)] = rollback_step(remains.rollback, has_newer_data=True)
    problem = problem.with_remedies(*remedies, *remains.advice)
    return replace(problem, effect="; ".join(filter(None, (problem.effect, remains.message))))


def revert_problems(view: View) -> Iterator[ProblemView]:
    """Yield a warning for each applied stack that its own settings have reverted. A source's stack has a hold instead."""
    for stack in view.stacks.values():
        if stack.owner.source:
            continue
        history = view.stored_releases(stack.name)
        failed = rejected_release(history)
        if failed is None or not is_reverted_by_settings(view, history):
            continue
        problem = ProblemView(
            level=KNOW,
            kind="rolled-back",
            subject=stack.name,
            stack=stack.name,
            since=rfc3339(history[-1].created_at),
            what=f"release {failed.number} of {stack.name} was rolled back",
            why=failed.cause.message if failed.cause is not None else "another stack of its deployment has failed",
            next=fix_of_stack(view, stack.name).text,
            effect=describe_return(history[-1]),
            evidence=_evidence_lines(view, failed),
        )
        remains = remains_of(view, stack.name)
        yield problem if remains is None else with_remains(problem, remains)


def failed_revert_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each stack in which services have got a failed release again, because the old one didn't work."""
    held = {hold.stack for source in view.sources.values() for hold in source.held_stacks}
    for stack in view.stacks.values():
        if stack.owner.source and stack.name not in held:
            continue
        history = view.stored_releases(stack.name)
        rejected = rejected_release(history)
        if rejected is None or not history[-1].not_started:
            continue
        attempt, current = history[-2:]
        holdovers = _find_holdovers(view, history[: history.index(rejected) + 1])
        names = ", ".join(holdover.service.name for holdover in holdovers)
        yield ProblemView(
            level=ACT,
            kind="revert-failed",
            subject=stack.name,
            stack=stack.name,
            source=stack.owner.source,
            revision=rejected.label,
            since=rfc3339(current.created_at),
            what=f"the revert of release {rejected.number} of {stack.name} failed, because {_describe_failed_start(current)}",
            why=attempt.cause.message if attempt.cause is not None else "its tasks have failed",
            next=f"deploy a fix on top of release {rejected.number}: older code may be unable to use the data any more",
            effect=f"on release {rejected.number}: {names}" if names else "",
            evidence=_evidence_lines(view, attempt),
        )


def _evidence_lines(view: View, release: Release) -> tuple[str, ...]:
    return tuple(
        line for task in release_evidence(view, release) for line in (f"{task.task}: {task.message}", *task.last_lines)
    )
