"""Reads and writes the pending changes in a source's status. Decisions use these, and never `SourceStatus.waits`."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.pending import SyncProgress, progress_from_waits
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import Wait


def progress_of(status: SourceStatus | None) -> SyncProgress:
    """Return a source's stored progress, also if an earlier release has written its status."""
    if status is None:
        return SyncProgress()
    return status.progress or progress_from_waits(status.waits)


def waits_of(status: SourceStatus | None) -> tuple[Wait, ...]:
    """Return what the changes of a source's newest commit wait for."""
    if status is None:
        return ()
    return progress_of(status).waits(status.seen)


def with_progress(status: SourceStatus, progress: SyncProgress) -> SourceStatus:
    """Return a status with `progress`, and with the waits that follow from it."""
    return replace(status, progress=progress, waits=progress.waits(status.seen))
