"""Reads a source's stored reasons, and derives from them the one error that clients see (design/sources). No I/O."""

from __future__ import annotations

from typing import NamedTuple

from stackd.base.waiting import STACKS_SKIPPED, name_skipped
from stackd.engine.state.sources.previous_release import with_reasons
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import Reason, SkippedFile


class SyncError(NamedTuple):
    """The error of a source's last poll. Both fields are empty if it had none."""

    code: str = ""
    message: str = ""


def has_own_error(status: SourceStatus) -> bool:
    """Return True if a source can't be read, or its whole commit is refused."""
    return bool(with_reasons(status).error)


def skips_stacks(status: SourceStatus) -> bool:
    """Return True if a source's last poll has skipped some stacks, and has gone on with the others."""
    return not has_own_error(status) and any(file.stack for file in status.skipped)


def skipped_files_of(status: SourceStatus) -> tuple[SkippedFile, ...]:
    """Return the files that a source doesn't deploy. Those of stacks have reasons."""
    return with_reasons(status).skipped


def removal_reasons_of(status: SourceStatus) -> tuple[Reason, ...]:
    return with_reasons(status).removals


def waiting_removals(status: SourceStatus | None) -> tuple[str, ...]:
    """Return the stacks whose removal waits for a user."""
    if status is None:
        return ()
    return tuple(reason.subject for reason in removal_reasons_of(status))


def sync_error(status: SourceStatus | None) -> SyncError:
    """Return a source's own error, or else that of its first skipped stack. JSON, states, metrics and events all show this."""
    if status is None:
        return SyncError()
    skipped = [file for file in status.skipped if file.reasons]
    if status.error or not skipped:
        return SyncError(status.error_code, status.error)
    first = skipped[0]
    reason = first.reasons[0]
    text = first.reason
    if reason.place and not text.startswith(f"{reason.place}: "):
        text = f"{reason.place}: {text}"
    count = len({file.stack for file in skipped}) + status.unlisted_stacks
    code = reason.code if first.waits_for_data else STACKS_SKIPPED
    return SyncError(code, f"{name_skipped(first.stack, count)}: {text}")
