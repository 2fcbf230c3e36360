"""Classifies the failures of builds, and starts each retry when it is due (design/builds)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from stackd.api.agent.builds import BuildReport
from stackd.base.errors import StackdError
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RetryBuild
from stackd.engine.state.images.build_retries import has_more_room, retry_time, retryable_builds
from stackd.engine.state.model.builds import Build, BuildFailure, FailureKind
from stackd.manager.builds.syntax_errors import shows_syntax_error
from stackd.manager.core.writer import Writer

ROOM_POLL_SECONDS = 10.0

MeasureRoom = Callable[[Build, FailureKind], Awaitable[int]]
"""Returns the free bytes on the disk that was too full for a build, or 0 if they are unknown."""

_KINDS = {
    "build.disk": FailureKind.BUILDER_FULL,
    "content.room": FailureKind.STORE_FULL,
    "build.memory": FailureKind.FINAL,
    "build.timeout": FailureKind.FINAL,
    "build.interrupted": FailureKind.FINAL,
    "build.context.too_large": FailureKind.FINAL,
    "build.secret.bad": FailureKind.FINAL,
    "build.secret.missing": FailureKind.FINAL,
    "preview.limit": FailureKind.FINAL,
    "image.platform": FailureKind.FINAL,
}


class FailedOnNode(StackdError):
    """The failure that a builder has reported."""

    def __init__(self, node: str, report: BuildReport) -> None:
        super().__init__("build.failed", f"on {node}: {report.error}", hint=report.hint or None)
        self.report = report


def failure_kind(error: StackdError, last_lines: Sequence[str] = ()) -> FailureKind:
    """Return what may end a failure. Docker's errors count as passing, unless the output shows a syntax error."""
    code = error.report.code if isinstance(error, FailedOnNode) else error.code
    if not code:
        return FailureKind.FINAL  # an internal error of the builder
    if code == "build.failed" and shows_syntax_error(last_lines):
        return FailureKind.FINAL
    return _KINDS.get(code, FailureKind.PASSING)


def retry_jobs(writer: Writer, measure_room: MeasureRoom) -> dict[str, Callable[[], Awaitable[None]]]:
    """Return a job for `Controller.keep_jobs` for each failed build that waits for its retry."""
    jobs: dict[str, Callable[[], Awaitable[None]]] = {}
    for source in writer.view.sources.values():
        for build in retryable_builds(writer.view, source):
            if build.failure is not None and not build.is_retrying:
                key = f"retry {build.key}/{build.attempt}"
                jobs[key] = partial(_retry_when_due, writer, measure_room, build, build.failure)
    return jobs


async def _retry_when_due(writer: Writer, measure_room: MeasureRoom, build: Build, failure: BuildFailure) -> None:
    await asyncio.sleep(max(retry_time(failure) - writer.deadline_time(), 0) / SECOND)
    room_bytes = 0
    while failure.lacks_room and not has_more_room(failure, room_bytes):
        await asyncio.sleep(ROOM_POLL_SECONDS)
        room_bytes = await measure_room(build, failure.kind)
    await writer.submit(RetryBuild(build=build.key, attempt=build.attempt, room_bytes=room_bytes))
