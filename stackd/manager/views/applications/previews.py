"""Describes the preview of each pull request by the states of its stacks. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from urllib.parse import urlsplit

from stackd.api.control.applications import ApplicationState, ApplicationView
from stackd.api.control.previews import PullRequestPreview
from stackd.api.views import SourceView, StatusView
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model.outcomes import Cause, CauseKind, OutcomeState
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.sources.builds import awaited_builds, builds_of
from stackd.engine.state.sources.previews import previews_of
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.manager.views.applications.listing import application_views
from stackd.manager.views.releases.drift import requested_release
from stackd.manager.views.stacks.previews import preview_urls

_WITHOUT_LOG = (CauseKind.REJECTED, CauseKind.NO_NODE)
"""The failures in which no program has run."""


def pull_request_previews(view: View, status: StatusView, parent: str) -> Iterator[PullRequestPreview]:
    """Yield the previews of a source, oldest pull request first."""
    applications = application_views(view, status)
    sources = {source.name: source for source in status.sources}
    for number, row in sorted(previews_of(view, parent).items()):
        source = sources[row.name]
        stacks = [application for application in applications if application.source == source.name]
        unbuilt = [build for build in awaited_builds(view, row) if build.stops_stack]
        causes = []
        if not (source.error or source.waits):  # otherwise they are those of an earlier commit
            causes = [cause for stack in stacks for cause in _causes(view, stack)]
        yield PullRequestPreview(
            number=number,
            source=source.name,
            branch=source.ref.removeprefix("refs/heads/"),
            commit=source.seen,
            state=_state(source, stacks),
            stacks=tuple(stack.name for stack in stacks),
            urls=tuple(dict.fromkeys(site for stack in stacks for site in _sites(view, stack))),
            problems=_errors(source),
            commands=tuple(_commands(view, source, stacks, causes)),
            failed_services=(*(build.subject for build in unbuilt), *(cause.service for cause in causes)),
            served_commits=tuple(served for stack in stacks for served in _served_commits(view, stack)),
        )


def _state(source: SourceView, stacks: Sequence[ApplicationView]) -> ApplicationState:
    if source.error:
        return ApplicationState.SYNC_FAILED
    if source.awaits:
        return ApplicationState.NEEDS_APPROVAL
    if not source.seen:
        return ApplicationState.WAITING
    return min((stack.state for stack in stacks), key=list(ApplicationState).index, default=ApplicationState.EMPTY)


def _sites(view: View, stack: ApplicationView) -> list[str]:
    """Return the URLs without their paths, which are the branch's text."""
    return [f"{url.scheme}://{url.netloc}" for url in map(urlsplit, preview_urls(view, stack.name))]


def _served_commits(view: View, stack: ApplicationView) -> Iterator[tuple[str, str]]:
    if stack.live is None:
        return
    hosts: set[str] = set()
    for service in view.services_of_stack(stack.name):
        tasks = filter(is_live, view.each_task_of_service(service.id))
        if any(view.status_of(task.id).state is TaskState.RUNNING for task in tasks):
            hosts.update(route.host for route in routes_of(view, service))
    for site in dict.fromkeys(_sites(view, stack)):
        if urlsplit(site).hostname in hosts:
            yield site, stack.live.commit


def _causes(view: View, stack: ApplicationView) -> list[Cause]:
    """Return why a stack's release has failed or, if it has worked at first, why its services have since."""
    if stack.state is ApplicationState.LIVE:
        return []
    release = requested_release(view, stack.name)
    if release is not None and release.cause is not None:
        return [release.cause]
    outcomes = filter(None, (view.outcomes.get(service.id) for service in view.services_of_stack(stack.name)))
    causes = filter(None, (outcome.cause for outcome in outcomes if outcome.state is OutcomeState.FAILED))
    return [cause for cause in causes if cause.kind is not CauseKind.DEPENDENCY]


def _errors(source: SourceView) -> tuple[str, ...]:
    if source.error_code.startswith(("source.git.", "source.failed")):  # their messages may describe the leader's host
        return (f"the branch can't be read ({source.error_code})",)
    return tuple(source.error.splitlines())


def _commands(view: View, source: SourceView, stacks: Sequence[ApplicationView], causes: Sequence[Cause]) -> Iterator[str]:
    if source.awaits:
        yield f"stackd approve {source.name}"
    for cause in causes:
        if cause.kind not in _WITHOUT_LOG:
            yield f"stackd logs {cause.service}"
    built = {build.stack for build in builds_of(view, source.name) if build.is_current}
    for stack in stacks:
        if stack.name in built and not (causes or source.error):
            yield f"stackd logs --build {stack.name}"
        if stack.name in view.stacks:
            yield f"stackd status {stack.name}"
