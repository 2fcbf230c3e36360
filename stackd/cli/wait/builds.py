"""Waits for the builds of sources' commits, and reports those that have failed or that nobody runs."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence

from stackd.api.control.builders import HOTFIX_BUILDS, HotfixBuilds, HotfixBuildsRequest
from stackd.api.control.commits import CommitResultView
from stackd.api.control.revisions import EvidenceView
from stackd.api.views import SourceView, WaitView
from stackd.base.errors import Refused
from stackd.base.remedies import Remedy, RemedyKind
from stackd.base.time import Duration
from stackd.base.waiting import build_log_command, describe_wait
from stackd.cli.core.errors import RolloutFailed
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.wait.build_output import BuildOutputs
from stackd.cli.wait.poll import PollResult, poll_reports
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.service_results import add_service_results
from stackd.cli.wait.source_waits import WaitingSource, fetch_waits
from stackd.cli.wait.waiter import Report, follow
from stackd.engine.state.values import WaitReason


def builds_underway(source: WaitingSource) -> list[WaitView]:
    """Return a source's waits for builds that end by themselves: its builder has them, or their images have just arrived."""
    failed = {wait.stack for wait in source.waits if wait.build_state == "failed"}
    states = ("built", "wanted") if source.builder else ("built",)
    if source.error and not source.error_code.startswith(("source.stack.skipped", "volume.")):  # these hold single stacks
        return []
    return [wait for wait in source.waits if wait.build_state in states and wait.stack not in failed]


def build_reports(daemon: Daemon, sources: Sequence[str], outputs: BuildOutputs, timeout: Duration) -> Generator[Report]:
    """Yield the progress of the sources' builds until none is underway. Raises RolloutTimedOut."""

    def poll() -> PollResult:
        waits = [wait for source in fetch_waits(daemon, sources) for wait in builds_underway(source)]
        return _build_progress(waits, outputs)

    yield from poll_reports(poll, timeout, "the build continues; run the command again to keep waiting")


def wait_for_hotfix_builds(daemon: Daemon, invocation: Invocation, request: HotfixBuildsRequest, timeout: Duration) -> None:
    """Show the output of a hotfix's builds until all have their images. Raises RolloutFailed or RolloutTimedOut."""
    hint = "the build continues; run the command again to deploy the hotfix"
    follow(create_display(invocation), _hotfix_reports(daemon, request, timeout, hint), hint)


def _hotfix_reports(daemon: Daemon, request: HotfixBuildsRequest, timeout: Duration, hint: str) -> Generator[Report]:
    outputs = BuildOutputs(daemon)
    builds = HotfixBuilds()

    def poll() -> PollResult:
        nonlocal builds
        builds = daemon.call(HOTFIX_BUILDS, request)
        return _build_progress(() if builds.failures else builds.waits, outputs)

    yield from poll_reports(poll, timeout, hint)
    if builds.failures:
        failure = builds.failures[0]
        message = f"cannot deploy the hotfix: the build of {failure.task} has failed: {failure.message}"
        error = RolloutFailed("build.failed", message, hint="push a fix to its branch, and run the command again")
        _add_log(error, builds.failures, builds.log_command, outputs)
        raise error


def _add_log(error: RolloutFailed, evidence: tuple[EvidenceView, ...], command: str, outputs: BuildOutputs) -> None:
    """Add the end of the builds' logs to an error, and the command for all of it. A manager with 1.3 names none."""
    error.evidence = evidence
    error.is_log_shown = all(outputs.has_shown(build.last_lines) for build in evidence)
    if command:
        error.add_note(f"run `{command}` for its log")


def _build_progress(waits: Sequence[WaitView], outputs: BuildOutputs) -> PollResult:
    lines = {wait.build: _describe(wait) for wait in waits}
    phases = dict.fromkeys(lines, "building")  # the log shows each step
    return PollResult(lines, done=not waits, notes=outputs.read(waits), phases=phases)


def _describe(wait: WaitView) -> str:
    line = describe_wait(wait.stack, WaitReason.BUILD, wait.message)
    return f"{line}: {wait.progress}" if wait.progress else line


def build_failure(source: str, result: CommitResultView, outputs: BuildOutputs) -> RolloutFailed:
    """Return the error for a commit whose build has failed."""
    message = f"source {source}: {result.commit[:12]}: {result.message}"
    error = RolloutFailed("build.failed", message, hint=result.fix or Remedy(RemedyKind.PUSH).text)
    error.more_about = result.build.stack if result.build else source
    _add_log(error, result.evidence, result.build.log_command if result.build else "", outputs)
    add_service_results(error, result.service_results)
    return error


def check_built(source: SourceView, waits: Iterable[WaitView]) -> None:
    """Raise the error for the first of a source's `waits` that is for a build."""
    for wait in waits:
        if wait.build_state == "failed":
            message = f"source {source.name}: the build of {wait.message} has failed"
            raise RolloutFailed("build.failed", message, hint=f"run `{build_log_command(wait.stack, source.seen)}` for its log")
        if wait.build:
            message = f"source {source.name}: {describe_wait(wait.stack, WaitReason.BUILD, wait.message)}"
            raise Refused("source.waits", message, hint=_build_hint(source))


def _build_hint(source: SourceView) -> str:
    if not source.preview_of:
        return f"run `stackd sync {source.name} --build --wait` in a checkout"
    if source.builder:  # a preview takes no user's images
        return f"run `stackd why {source.name}` to see what its builder waits for"
    return f"run `stackd source update {source.preview_of} --auto-builder`"
