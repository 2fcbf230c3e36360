"""Translates a source's status to and from the form that managers of stackd 2.0 read and write, at feature level 13. No I/O.

That form has no reasons. The source's error also tells of skipped stacks, and `held_prune` names the waiting removals.
"""

from __future__ import annotations

import re

from msgspec.structs import replace

from stackd.base.waiting import DATA_HOLD_CODES, ORPHANED, STACKS_SKIPPED
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import Reason, SkippedFile
from stackd.engine.state.values.pending_changes import removal_reasons

REASONS_LEVEL = 14

_POSITION = re.compile(r".+:\d+:\d+")


def without_reasons(status: SourceStatus, error: str, error_code: str) -> SourceStatus:
    """Return a status in the form of level 13, given the error that clients see."""
    return replace(
        status,
        error=error,
        error_code=error_code,
        held_prune=tuple(reason.subject for reason in status.removals),
        skipped=tuple(replace(file, is_held=file.waits_for_data, reasons=()) for file in status.skipped),
        removals=(),
        unlisted_stacks=0,
    )


def with_reasons(status: SourceStatus) -> SourceStatus:
    """Return a status of either form in the present one."""
    if status.held_prune:
        refused = status.progress.refused_stacks if status.progress is not None else None
        status = replace(status, held_prune=(), removals=removal_reasons(status.held_prune, refused or ()))
    if not any(file.stack and not file.reasons for file in status.skipped):
        return status
    skipped = tuple(_with_reason(file, status.error_code) for file in status.skipped)
    if _has_error_of_stack(status):
        return replace(status, skipped=skipped, error="", error_code="")
    return replace(status, skipped=skipped)


def _has_error_of_stack(status: SourceStatus) -> bool:
    if status.error_code in DATA_HOLD_CODES:  # a whole commit may be refused with the same code
        return status.error.startswith("skipped stack ")
    return status.error_code == STACKS_SKIPPED


def _with_reason(file: SkippedFile, source_code: str) -> SkippedFile:
    """Make a skipped stack's text its reason. Only the next poll can tell the code of an error."""
    if not file.stack:
        return file
    code = STACKS_SKIPPED
    if file.is_held:
        code = source_code if source_code in DATA_HOLD_CODES else ORPHANED
    reason = Reason(code=code, message=file.reason)
    place, _, message = file.reason.partition(": ")
    if place == file.path or _POSITION.fullmatch(place):
        reason = Reason(code=code, message=message, place=place)
    return replace(file, is_held=False, reasons=(reason,))
