"""Describes what remains of a stack's failed release: the services that still run it, and the jobs that it has completed.

Errors of waiting commands and the problem in `status` both quote this. No I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.control.revisions import RemainsView
from stackd.api.views import KNOW, ProblemView, rfc3339
from stackd.engine.outcome.staying_services import has_opened_data
from stackd.engine.state.definitions import has_program
from stackd.engine.state.manifest import ServiceManifest
from stackd.engine.state.model import Service
from stackd.engine.state.release_history import is_reverted_by_settings, revert_targets, rollback_targets
from stackd.engine.state.releases import Release
from stackd.engine.state.view import View
from stackd.manager.views.hints import PORT_RULE_SWITCH
from stackd.manager.views.line_advice import advise_line
from stackd.manager.views.stack_results import release_evidence


class _Holdover(NamedTuple):
    """A service that has the program of a failed release, with the version that had served before, if any."""

    service: Service
    old: ServiceManifest | None


def remains_of(view: View, stack: str) -> RemainsView | None:
    """Return what is left of a stack's last release if that has failed, or of the one that was last rolled back."""
    history = view.stored_releases(stack)
    if not history or stack not in view.stacks:
        return None
    is_undone = bool(history[-1].restores)
    until_failure = history[:-1] if is_undone else history
    if not until_failure:
        return None
    failed = until_failure[-1]
    if not is_undone and (failed.cause is None or failed.has_worked):
        return None
    holdovers = list(_find_holdovers(view, until_failure))
    notes = list(_describe_holdovers(view, failed, holdovers, history[-1].stayed))
    if is_undone and failed.served is not None:
        notes += (f"{stack}_{job} has completed, and is not undone" for job in failed.served.completed_jobs)
    advice = tuple(dict.fromkeys(_advice(view, failed)))
    if not (holdovers or notes or advice):
        return None
    can_return = bool(holdovers) and any(rollback_targets(view, history))
    return RemainsView(
        stack=stack,
        revision=failed.revision,
        services=tuple(holdover.service.name for holdover in holdovers),
        message="; ".join(notes),
        rollback=f"stackd rollback {stack}" if can_return else "",
        has_newer_data=any(has_opened_data(view, *holdover) for holdover in holdovers if holdover.old is not None),
        advice=advice,
    )


def _find_holdovers(view: View, history: Sequence[Release]) -> Iterator[_Holdover]:
    """Yield the services that run a program which the last release in `history` has brought."""
    failed = view.manifests.get(history[-1].manifest)
    before = next((view.manifests.get(served.manifest) for _, served in revert_targets(view, history)), None)
    if failed is None or before is None:
        return
    earlier = {old.name: old for old in before.stack.services}
    for wanted in failed.stack.services:
        service = view.service_named(f"{failed.stack.name}_{wanted.name}")
        if service is None or service.is_deployed_job or service.stop is not None:
            continue
        old = earlier.get(wanted.name)
        is_unchanged = old is not None and has_program(view, service, service.spec, old)
        if has_program(view, service, service.spec, wanted) and not is_unchanged:
            yield _Holdover(service, old)


def _describe_holdovers(view: View, failed: Release, holdovers: Sequence[_Holdover], stayed: Sequence[str]) -> Iterator[str]:
    names = [holdover.service.name for holdover in holdovers]
    if failed.cause is not None and names == [failed.cause.service] and not stayed:
        return  # the cause names it
    with_data = [holdover.service.name for holdover in holdovers if has_opened_data(view, *holdover)]
    others = [name for name in names if name not in with_data]
    if others:
        yield f"still on release {failed.number}: {', '.join(others)}"
    if with_data:
        yield f"still on release {failed.number}, which has opened their data: {', '.join(with_data)}"


def _advice(view: View, failed: Release) -> Iterator[str]:
    """Yield the settings that would have avoided the failure of a release, or its outage."""
    manifest = view.manifests.get(failed.manifest)
    if manifest is None:
        return
    for wanted in manifest.stack.services:
        service = view.service_named(f"{failed.stack}_{wanted.name}")
        rollout = view.rollouts.get(service.id) if service is not None else None
        if service is None or rollout is None or rollout.started_at < failed.created_at:
            continue
        if rollout.lacked_ports:
            yield PORT_RULE_SWITCH
        has_worked_before = service.has_worked or (service.previous is not None and not service.previous.is_unproven)
        if has_worked_before and (advice := advise_line(view, service, wanted.settings)):
            yield advice


def with_remains(problem: ProblemView, remains: RemainsView) -> ProblemView:
    """Add what is left of a failed release to the problem that describes it."""
    return replace(
        problem, effect="; ".join(filter(None, (problem.effect, remains.message))), next=remains.extend_hint(problem.next)
    )


def revert_problems(view: View) -> Iterator[ProblemView]:
    """Yield a warning for each applied stack that its own settings have reverted. A source's stack has a hold instead."""
    for stack in view.stacks.values():
        if stack.owner.source:
            continue
        history = view.stored_releases(stack.name)
        if not is_reverted_by_settings(view, history):
            continue
        failed = history[-2]
        evidence = release_evidence(view, failed)
        problem = ProblemView(
            level=KNOW,
            kind="rolled-back",
            subject=stack.name,
            stack=stack.name,
            since=rfc3339(history[-1].created_at),
            what=f"release {failed.number} of {stack.name} was rolled back",
            why=failed.cause.message if failed.cause is not None else "another stack of its deployment has failed",
            next="deploy a version that works",
            effect=f"{stack.name} is back on release {history[-1].restores}",
            evidence=tuple(line for task in evidence for line in (f"{task.task}: {task.message}", *task.last_lines)),
        )
        remains = remains_of(view, stack.name)
        yield problem if remains is None else with_remains(problem, remains)
