"""Describes the unfinished and failed builds of a commit."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.api.control.revisions import CommitBuildView
from stackd.base.waiting import build_log_command
from stackd.engine.state.images.build_retries import RETRY_PAUSES_NS, will_retry
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.sources.builds import awaited_builds
from stackd.engine.state.values import FailedBuild
from stackd.engine.state.view import View
from stackd.manager.images.builder_choice import choose_builder


def commit_builds(
    view: View, name: str, commit: str, failures: Iterable[FailedBuild], *, is_latest: bool
) -> tuple[CommitBuildView, ...]:
    """Return the builds of an entry in the history of the source `name`. The latest also has those that are awaited now."""
    builds = {failure.build: _past_failure_view(failure, commit) for failure in failures}
    source = view.sources.get(name)
    if source is not None and is_latest:
        builds |= {
            build.key: build_view(view, source, build) for build in awaited_builds(view, source) if build.commit == commit
        }
    return tuple(builds.values())


def _past_failure_view(failure: FailedBuild, commit: str) -> CommitBuildView:
    return CommitBuildView(
        build=failure.build,
        stack=failure.stack,
        services=failure.subject,
        state="failed",
        log_command=build_log_command(failure.stack, commit),
        message=failure.error,
    )


def build_view(view: View, source: Source, build: Build) -> CommitBuildView:
    """Describe a build that lacks its image."""
    if build.state is BuildState.FAILED:
        state = "failed"
        message = describe_failure(view, source, build)
    else:
        message = choose_builder(view, source, build).obstacle if source.has_builder else build_hint(source)
        state = "waiting" if message else "building"
    return CommitBuildView(
        build=build.key,
        stack=build.stack,
        services=build.subject,
        state=state,
        log_command=build_log_command(build.stack, build.commit),
        message=message,
        last_lines=build.last_lines,
    )


def describe_failure(view: View, source: Source, build: Build) -> str:
    """Return a failed build's error, and whether it is tried again by itself."""
    failure = build.failure
    if failure is None:
        return build.error
    if not will_retry(view, source, build):
        return f"{build.error}; it won't be retried automatically"
    if failure.is_retrying and (obstacle := choose_builder(view, source, build).obstacle):
        return f"{build.error}; its retry is waiting, because {obstacle}"
    if failure.is_retrying:
        return f"{build.error}; it is being retried"
    if failure.lacks_room:
        return f"{build.error}; it will be retried once there is more room"
    return f"{build.error}; it will be retried automatically (retry {failure.retries + 1} of {len(RETRY_PAUSES_NS)})"


def build_hint(source: Source) -> str:
    """Return what makes a source's missing image appear."""
    if source.has_builder:
        return "the source's builder builds it"
    if source.preview_of is not None:  # a preview takes no user's images
        return f"run `stackd source update {source.preview_of.parent} --auto-builder`"
    return f"run `stackd sync {source.name} --build` in a checkout"
