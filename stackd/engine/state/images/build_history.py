"""Keeps what the history of deployments says about builds: their failures and their duration (design/builds). No I/O."""

from __future__ import annotations

from collections.abc import Container

from msgspec.structs import replace

from stackd.base.time import Duration
from stackd.engine.state.draft import Draft
from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values import FailedBuild
from stackd.engine.state.view import View

FAILURES_PER_COMMIT = 8


def remember_result(draft: Draft, key: str) -> None:
    """Add a build's failure to its commit's entry in the history, or remove it once the build has succeeded."""
    build = draft.builds.get(key)
    assert build is not None
    status = draft.source_statuses.get(build.source)
    if status is None or not build.is_current:
        return
    passed = list(status.passed)
    for index, entry in enumerate(passed):
        if entry.commit == build.commit:
            passed[index] = replace(entry, failed_builds=_failures_after(entry.failed_builds, build))
    if tuple(passed) != status.passed:
        draft.put(replace(status, passed=tuple(passed)))
    revisions = [revision for revision in revisions_of(draft, build.source) if revision.label == build.commit]
    if build.stops_stack:
        revisions = revisions[-1:]
    for revision in revisions:
        failures = _failures_after(revision.failed_builds, build)
        if failures != revision.failed_builds:
            draft.put(replace(revision, failed_builds=failures))


def _failures_after(known: tuple[FailedBuild, ...], build: Build) -> tuple[FailedBuild, ...]:
    failures = [failure for failure in known if failure.build != build.key]
    if build.stops_stack:
        failures.append(FailedBuild(build=build.key, stack=build.stack, subject=build.subject, error=build.error))
    return tuple(failures[-FAILURES_PER_COMMIT:])


def build_time(view: View, source: str, stacks: Container[str]) -> Duration:
    """Return how long a deployment of `stacks` has waited for the images that it is the first to run."""
    builds = [build for build in builds_of(view, source) if build.stack in stacks and _has_new_image(view, build)]
    if not builds:
        return Duration(0)
    return Duration(max(build.images[-1].at for build in builds) - min(build.requested_at for build in builds))


def _has_new_image(view: View, build: Build) -> bool:
    if not build.is_needed or build.is_promoted or build.state is not BuildState.BUILT:
        return False
    built_at = build.images[-1].at
    later = (revision for revision in revisions_of(view, build.source) if revision.created_at >= built_at)
    return built_at > build.requested_at and not any(build.stack in (revision.changed or ()) for revision in later)
