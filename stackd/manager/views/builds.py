"""Says which builds the stacks of a source wait for, and how the wait ends."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.control.commits import CommitState
from stackd.api.views import ProblemView, rfc3339
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.engine.state.build_retries import RETRY_PAUSES_NS, will_retry
from stackd.engine.state.builds import Build, BuildState
from stackd.engine.state.model import Source
from stackd.engine.state.source_builds import awaited_builds, wanted_builds
from stackd.engine.state.values import FailureEvidence, NodeState, Wait
from stackd.engine.state.view import View
from stackd.manager.core.lookup import find_builder
from stackd.manager.views.problems import ACT, COMMIT_DIGITS, KNOW
from stackd.manager.views.stack_results import Finding


def build_hint(source: Source) -> str:
    """Return what makes a source's missing image appear."""
    if source.builder:
        return "the source's builder builds it"
    return f"run `stackd sync {source.name} --build` in a checkout"


def build_finding(view: View, source: Source, waits: Iterable[Wait]) -> Finding | None:
    """Return the state of stacks that wait for builds, or None if none of `waits` is for one."""
    waits = [wait for wait in waits if wait.build]
    if not waits:
        return None
    builds = list(filter(None, (view.builds.get(wait.build) for wait in waits)))
    if failed := [build for build in builds if build.state is BuildState.FAILED]:
        message = f"the build of {failed[0].subject} has failed: {describe_failure(view, source, failed[0])}"
        return Finding(CommitState.FAILED, message, tuple(map(build_evidence, failed)), failed_build=failed[0].subject)
    message = "; ".join(f"{wait.stack} is waiting for {wait.awaited}" for wait in waits)
    if source.builder or all(build.state is BuildState.BUILT for build in builds):
        return Finding(CommitState.PENDING, message)
    return Finding(CommitState.BLOCKED, f"{message}; {build_hint(source)}")


def describe_failure(view: View, source: Source, build: Build) -> str:
    """Return a failed build's error, and whether it is tried again by itself."""
    failure = build.failure
    if failure is None:
        return build.error
    if not will_retry(view, source, build):
        return f"{build.error}; it won't be retried automatically"
    if failure.is_retrying:
        return f"{build.error}; it is being retried"
    if failure.lacks_room:
        return f"{build.error}; it will be retried once there is more room"
    return f"{build.error}; it will be retried automatically (retry {failure.retries + 1} of {len(RETRY_PAUSES_NS)})"


def build_evidence(build: Build) -> FailureEvidence:
    """Return the error and the last lines of a failed build."""
    service = f"{build.stack}_{build.services[0]}"
    return FailureEvidence(
        task=service, node=NodeId(""), at=build.requested_at, message=build.error, last_lines=build.last_lines
    )


def build_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each build that a stack waits for."""
    for source in view.sources.values():
        for build in awaited_builds(view, source):
            yield _problem(view, source, build)


def builds_underway(view: View, source: Source) -> list[Build]:
    """Return the builds that a source's stacks wait for, if they get their images without a person."""
    status = view.source_statuses.get(source.name)
    if status is None or source.suspension is not None or not source.builder or _builder_obstacle(view, source):
        return []
    builds = list(filter(None, (view.builds.get(wait.build) for wait in status.waits if wait.build)))
    failed = {build.stack for build in builds if build.state is BuildState.FAILED}
    arrived = [build for build in builds if build.state is BuildState.BUILT and not status.error]
    return [build for build in (*wanted_builds(view, source), *arrived) if build.stack not in failed]


def _builder_obstacle(view: View, source: Source) -> str:
    """Return why a source's builder takes no build, or "" if it does or there is none."""
    if not source.builder:
        return ""
    try:
        status = view.node_statuses.get(find_builder(view, source.builder))
    except StackdError as error:
        return f"its builder is unknown: {error.message}"
    if status is not None and status.state is NodeState.DOWN:
        return f"its builder {source.builder} is down"
    return ""


def _problem(view: View, source: Source, build: Build) -> ProblemView:
    commit = f"commit {build.commit[:COMMIT_DIGITS]} of source {source.name}"
    has_failed = build.state is BuildState.FAILED
    is_underway = False
    if has_failed:
        what = f"the build of {build.subject} has failed for {commit}"
        why = describe_failure(view, source, build)
        step = f"push a fix, or run `stackd sync {source.name} {'--retry' if source.builder else '--build'}`"
    elif obstacle := _builder_obstacle(view, source):
        what = f"{commit} is waiting for the build of {build.subject}"
        why = obstacle
        step = f"bring that node back, or run `stackd source update {source.name} --builder NODE`"
    elif source.builder:
        is_underway = True
        what = f"{commit} is waiting for the build of {build.subject}"
        why = build_hint(source)
        step = f"run `stackd sync {source.name} --wait` to follow it"
    else:
        what = f"{commit} is waiting for the build of {build.subject}"
        why = "the source has no builder"
        step = f"{build_hint(source)}, or `stackd source update {source.name} --builder NODE`"
    return ProblemView(
        level=KNOW if is_underway else ACT,
        build=build.key if is_underway else "",
        kind="build-failed" if has_failed else "build",
        subject=build.stack,
        stack=build.stack,
        source=source.name,
        what=what,
        why=why,
        since=rfc3339(build.requested_at),
        evidence=build.last_lines,
        next=step,
        code="build.failed" if has_failed else "",
        effect="the current release keeps running" if build.stack in view.stacks else "",
    )
