"""Describes each stack by its site, one state and its commits. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence

from msgspec.structs import asdict

from stackd.api.control.applications import ApplicationState, ApplicationView, CommitSummary
from stackd.api.views import NameView, ProblemView, StackView, StatusView, WaitView
from stackd.engine.outcome.revisions import FAILURES
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import release_histories
from stackd.engine.state.values import RevisionState, WaitReason
from stackd.engine.state.view import View
from stackd.manager.images.commits import image_labels
from stackd.manager.views.applications.commits import live_release, release_commit, seen_commit
from stackd.manager.views.contained import placeholder
from stackd.manager.views.releases.drift import is_kept_back, requested_release
from stackd.manager.views.services.ready_answers import has_error_answer
from stackd.manager.views.sources.commits import is_refusal
from stackd.manager.views.sources.sync_state import ERROR, OUT_OF_SYNC, SYNCED
from stackd.manager.views.urls import site_url


def application_views(view: View, status: StatusView) -> tuple[ApplicationView, ...]:
    """Return the stacks of `status`, and those that wait for their first deployment."""
    stacks = {stack.name: stack for stack in (*_awaited_stacks(status), *status.stacks)}
    applications = _Applications(view, status)
    histories = release_histories(view, stacks)
    return tuple(applications.describe(stacks[name], histories[name]) for name in sorted(stacks))


def _awaited_stacks(status: StatusView) -> Iterator[StackView]:
    for source in status.sources:
        for name in {wait.stack for wait in source.waits if wait.stack}.difference(source.stacks):
            yield placeholder(
                StackView, name=name, source=source.name, environment=source.environment, health="unknown", sync=OUT_OF_SYNC
            )


class _Applications:
    """The parts of one status, indexed by stack."""

    def __init__(self, view: View, status: StatusView) -> None:
        self._view = view
        self._labels = image_labels(view)
        self._sources = {source.name: source for source in status.sources}
        self._seen = {source.name: seen_commit(view, source.name) for source in status.sources}
        self._problems: defaultdict[str, list[ProblemView]] = defaultdict(list)
        for problem in status.problems or ():
            self._problems[problem.stack].append(problem)
        self._routes: defaultdict[str, list[NameView]] = defaultdict(list)
        for route in status.names:
            if (service := view.service_named(route.service)) is not None:
                self._routes[service.stack].append(route)
        self._waits: defaultdict[tuple[str, str], list[WaitView]] = defaultdict(list)
        for source in status.sources:
            for wait in source.waits:
                self._waits[source.name, wait.stack].append(wait)

    def describe(self, stack: StackView, history: Sequence[Release]) -> ApplicationView:
        waits = self._waits[stack.source, stack.name]
        if self._is_touched(stack):
            waits = waits + self._waits[stack.source, ""]
        live = live_release(self._view, stack, history)
        newer = self._newest_commit(stack, waits)
        if live is not None and newer is not None and newer.commit == live.label:
            newer = None
        has_worked = any(release.has_worked or release.is_target for release in history)
        return ApplicationView(
            **asdict(stack),
            state=self._state(stack, history[-1].state if live else None, waits, has_worked=has_worked),
            url=site_url(self._view, stack.name, self._routes[stack.name]),
            live=release_commit(self._view, live) if live else None,
            newer=newer,
            progress=next((wait.progress for wait in waits if wait.progress), ""),
            image_labels=self._labels.get(stack.name, {}),
            has_worked=has_worked,
        )

    def _is_touched(self, stack: StackView) -> bool:
        """Return True if a commit that waits as a whole may change a stack."""
        status = self._view.source_statuses.get(stack.source)
        return status is not None and any(not wait.stack and wait.concerns(stack.name) for wait in status.waits)

    def _newest_commit(self, stack: StackView, waits: Sequence[WaitView]) -> CommitSummary | None:
        """Return the commit that a stack should get, or None if it is known to have that."""
        source = self._sources.get(stack.source)
        is_refused = source is not None and stack.sync == ERROR and is_refusal(source.error_code)
        if waits or is_refused:
            return self._seen[stack.source]
        if stack.converged and stack.sync == SYNCED:
            return None
        requested = requested_release(self._view, stack.name)
        return release_commit(self._view, requested) if requested else None

    def _state(
        self, stack: StackView, result: RevisionState | None, waits: Sequence[WaitView], *, has_worked: bool
    ) -> ApplicationState:
        """Return the first state that applies. `result` is that of the stack's last release."""
        problems = self._problems[stack.name]
        kinds = {problem.kind for problem in problems}
        services = self._view.services_of_stack(stack.name)
        has_errors = "ready" in kinds and any(has_error_answer(self._view, service) for service in services)
        is_failing = stack.health == "failed" or (stack.health == "degraded" and not has_worked)
        awaits_removal = any(reason.kind == "removal" for reason in stack.reasons)
        applies = {
            ApplicationState.REMOVING: bool(services) and all(service.removing for service in services),
            ApplicationState.DOWN: any(problem.down for problem in problems),
            ApplicationState.STOPPED: stack.health == "stopped",
            ApplicationState.DEPLOY_FAILED: is_failing and result in FAILURES,
            ApplicationState.FAILING: stack.health == "failed",
            ApplicationState.BUILD_FAILED: "build-failed" in kinds,
            ApplicationState.BUILDING: any(problem.build for problem in problems),
            ApplicationState.PAUSED: "paused" in kinds or "canary" in kinds,
            ApplicationState.DEPLOYING: result is RevisionState.ROLLING and stack.health != "degraded",
            ApplicationState.ROLLED_BACK: "rolled-back" in kinds or is_kept_back(self._view, stack.name),
            ApplicationState.DEGRADED: stack.health == "degraded" or has_errors,
            ApplicationState.SYNC_FAILED: stack.sync == ERROR,
            ApplicationState.NEEDS_APPROVAL: awaits_removal or any(wait.reason == WaitReason.APPROVAL for wait in waits),
            ApplicationState.WAITING: bool(waits or stack.reasons),
            ApplicationState.EMPTY: not services,
            ApplicationState.STARTING: stack.health == "progressing",
            ApplicationState.LIVE: stack.health == "healthy",
            ApplicationState.UNKNOWN: True,
        }
        return next(state for state in ApplicationState if applies[state])
