"""Says which builds the stacks of a source wait for, and how the wait ends."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.control.commits import CommitState
from stackd.api.views import ACT, KNOW, ProblemView, rfc3339
from stackd.base.ids import COMMIT_DIGITS, NodeId
from stackd.base.remedies import Remedy, RemedyKind
from stackd.base.waiting import build_log_command, describe_wait, sync_retry_command
from stackd.engine.state.images.build_retries import will_retry
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.sources.builds import awaited_builds, wanted_builds
from stackd.engine.state.sources.reasons import sync_error
from stackd.engine.state.values import FailureEvidence, Wait, WaitReason
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.images.builder_choice import choose_builder
from stackd.manager.views.releases.commit_builds import build_hint, build_view, describe_failure
from stackd.manager.views.releases.stack_results import Finding
from stackd.manager.views.remedies import fix_of_source


def build_finding(view: View, source: Source, waits: Iterable[Wait]) -> Finding | None:
    """Return the state of stacks that wait for builds, or None if none of `waits` is for one."""
    waits = [wait for wait in waits if wait.build]
    if not waits:
        return None
    builds = list(filter(None, (view.builds.get(wait.build) for wait in waits)))
    if failed := [build for build in builds if build.stops_stack]:
        first = build_view(view, source, failed[0])
        message = f"the build of {first.services} has failed: {first.message}"
        return Finding(CommitState.FAILED, message, tuple(map(build_evidence, failed)), failed_build=first)
    if source.has_builder and all(choose_builder(view, source, build).node for build in builds):
        return Finding(CommitState.PENDING, f"building {', '.join(wait.why for wait in waits)}")
    message = "; ".join(wait.describe() for wait in waits)
    if source.has_builder or all(build.state is BuildState.BUILT for build in builds):
        return Finding(CommitState.PENDING, message)
    return Finding(CommitState.BLOCKED, f"{message}; {build_hint(source)}")


def is_building(view: View, source: Source, build: Build) -> bool:
    """Return True if a builder has a build, or will take it without a pause."""
    if build.is_retrying:
        return will_retry(view, source, build) and bool(choose_builder(view, source, build).node)
    return build.state is BuildState.WANTED and build in builds_underway(view, source)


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
    if status is None or source.suspension is not None or not source.has_builder:
        return []
    builds = list(filter(None, (view.builds.get(wait.build) for wait in status.waits if wait.build)))
    failed = {build.stack for build in builds if build.stops_stack}
    arrived = [build for build in builds if build.state is BuildState.BUILT and not sync_error(status).message]
    taken = [build for build in wanted_builds(view, source) if choose_builder(view, source, build).node]
    return [build for build in (*taken, *arrived) if build.stack not in failed]


def _problem(view: View, source: Source, build: Build) -> ProblemView:
    commit = f"commit {build.commit[:COMMIT_DIGITS]} of source {source.name}"
    has_failed = build.state is BuildState.FAILED
    is_underway = False
    others = []
    if has_failed:
        what = f"the build of {build.subject} has failed for {commit}"
        why = describe_failure(view, source, build)
        step = f"run `{build_log_command(build.stack, build.commit)}` for its log"
        retry = sync_retry_command(source.name) if source.has_builder else f"stackd sync {source.name} --build"
        others = [fix_of_source(view, source).text, Remedy(RemedyKind.RETRY, f"run `{retry}`").text]
    elif (choice := choose_builder(view, source, build)).obstacle:
        what = describe_wait(commit, WaitReason.BUILD, build.subject)
        why = choice.obstacle
        step = choice.remedy
        if choice.awaited:
            step = f"bring {node_name(view, choice.awaited)} back, or {step}"
    elif source.has_builder:
        is_underway = True
        what = f"building {build.subject} for {commit}"
        why = build_hint(source)
        step = f"run `stackd sync {source.name} --wait` to follow it"
    else:
        what = describe_wait(commit, WaitReason.BUILD, build.subject)
        why = "the source has no builder"
        step = build_hint(source)
        others = [f"run `stackd source update {source.name} --builder NODE`"]
    return ProblemView(
        level=KNOW if is_underway else ACT,
        build=build.key if is_underway else "",
        kind="build-failed" if has_failed else "build",
        subject=build.stack,
        stack=build.stack,
        source=source.name,
        revision=build.commit,
        what=what,
        why=why,
        since=rfc3339(build.requested_at),
        evidence=build.last_lines,
        next=step,
        other_steps=tuple(others),
        code="build.failed" if has_failed else "",
        effect="the current release keeps running" if build.stack in view.stacks else "",
    )
