"""Decides which of a stack's build logs answer a request. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from stackd.api.control.build_logs import BuildLogsRequest, BuildLogView
from stackd.engine.state.model.builds import Build
from stackd.engine.state.values import FailedBuild
from stackd.engine.state.view import View


def is_for_services(request: BuildLogsRequest, services: Iterable[str]) -> bool:
    return not request.services or any(f"{request.stack}_{service}" in request.services for service in services)


def requested_builds(view: View, request: BuildLogsRequest) -> list[Build]:
    """Return the stored builds that a request is about."""
    of_stack = (build for build in view.builds.values() if build.stack == request.stack)
    builds = [build for build in of_stack if is_for_services(request, build.services)]
    if not request.commit:
        return [build for build in builds if build.is_needed]
    return [build for build in builds if build.commit.startswith(request.commit) or build.hotfix.startswith(request.commit)]


def choose_logs(view: View, request: BuildLogsRequest, logs: Sequence[BuildLogView]) -> list[BuildLogView]:
    """Return the requested ones of `logs`, which are sorted by time: for each build, all attempts of one commit.

    A commit may have taken over a running build, whose log then names an earlier one.
    """
    keys = {build.key for build in requested_builds(view, request)}
    commit = request.commit
    if commit:
        keys.update(failure.build for failure in _past_failures(view, commit))
    elif logs and not keys:  # the stack was removed, or is no longer built
        commit = logs[-1].commit
    chosen = {log.build: log.commit for log in logs if log.build in keys}
    if commit:
        chosen |= {log.build: log.commit for log in logs if log.commit.startswith(commit)}
    return [log for log in logs if chosen.get(log.build) == log.commit]


def _past_failures(view: View, commit: str) -> Iterator[FailedBuild]:
    for status in view.source_statuses.values():
        for entry in status.passed:
            if entry.commit.startswith(commit):
                yield from entry.failed_builds
    for revision in view.revisions.values():
        if revision.label.startswith(commit):
            yield from revision.failed_builds
