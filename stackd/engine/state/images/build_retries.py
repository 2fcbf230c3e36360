"""Decides which failed builds are tried again without a person, and when (design/builds). No I/O."""

from __future__ import annotations

from stackd.base.time import HOUR, MINUTE, SECOND, Instant
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildFailure, FailureKind
from stackd.engine.state.releases.holds import hold_of, pauses_as_a_whole
from stackd.engine.state.sources.builds import awaited_builds
from stackd.engine.state.view import View

RETRY_PAUSES_NS = (15 * SECOND, MINUTE, 5 * MINUTE, 20 * MINUTE, HOUR)
"""Pause before each retry. The first outlasts a restart of Docker, and the last an hourly rate limit."""

MORE_ROOM_BYTES = 16 << 20
"""Space that a full disk must gain. Rotated logs free a little all the time."""


def retryable_builds(view: View, source: Source) -> list[Build]:
    """Return the failed builds of a source's newest commit that are being retried, or will be."""
    return [build for build in awaited_builds(view, source) if will_retry(view, source, build)]


def will_retry(view: View, source: Source, build: Build) -> bool:
    """Return True if a build that a stack waits for has failed, and gets another attempt by itself."""
    failure = build.failure
    if failure is None or failure.kind is FailureKind.FINAL:
        return False
    if not source.has_builder or source.suspension is not None:
        return False
    if pauses_as_a_whole(source) or hold_of(view, source, build.stack) is not None:
        return False
    return failure.lacks_room or failure.retries < len(RETRY_PAUSES_NS)


def retry_time(failure: BuildFailure) -> Instant:
    """Return the earliest time for the next attempt."""
    if failure.lacks_room:
        return failure.at
    return Instant(failure.at + RETRY_PAUSES_NS[failure.retries])


def has_more_room(failure: BuildFailure, room_bytes: int) -> bool:
    return room_bytes >= failure.room_bytes + MORE_ROOM_BYTES


def failure_after(before: BuildFailure | None, kind: FailureKind, room_bytes: int, now: Instant) -> BuildFailure:
    """Return the failure of an attempt, which was a retry if it follows the failure `before`.

    Retries after a full disk aren't counted. They end because each needs more room than the last one had.
    """
    if before is None:
        return BuildFailure(kind=kind, at=now, room_bytes=room_bytes)
    if before.lacks_room and before.kind is kind:
        return BuildFailure(kind=kind, at=now, retries=before.retries, room_bytes=before.room_bytes)
    return BuildFailure(kind=kind, at=now, retries=before.retries + 1, room_bytes=room_bytes)
