"""Tells the warnings that a commit has brought from those that its source already had. No I/O.

Standing warnings in every CI log would hide a new one.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence

from msgspec.structs import replace

from stackd.base.errors import Problem
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values.pending_changes import NewWarning, SyncProgress
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.sources.reports import MAX_WARNINGS, format_warning

MAX_KNOWN = 1000
"""Maximum number of a source's warnings that are compared. Further ones never count as new."""

MAX_NEW = 3 * MAX_WARNINGS
"""Maximum number of new warnings that are stored. A job may ask for its commit after others have followed."""


def with_new_warnings(
    progress: SyncProgress, before: SourceStatus | None, snapshot: SourceSnapshot, warnings: Sequence[Problem]
) -> SyncProgress:
    """Return `progress` with the present `warnings` as known, and the others recorded as those of the snapshot's commit."""
    earlier = before.progress if before is not None and before.progress is not None else SyncProgress()
    known = earlier.known_warnings or ()
    if snapshot.problems:  # its files were read only in part
        return replace(progress, known_warnings=known, new_warnings=earlier.new_warnings)
    present = {_identify(warning): warning for warning in warnings[:MAX_KNOWN]}
    stacks = {file: stack for stack, file in snapshot.stack_files.items()}
    new = []
    for key in sorted(present.keys() - set(known), key=list(present).index)[:MAX_WARNINGS]:
        warning = present[key]
        stack = stacks.get(warning.position.file, "") if warning.position is not None else ""
        new.append(NewWarning(commit=snapshot.label, stack=stack, message=format_warning(warning)))
    recorded = tuple(dict.fromkeys((*earlier.new_warnings, *new)))
    return replace(progress, known_warnings=tuple(sorted(present)), new_warnings=recorded[-MAX_NEW:])


def _identify(warning: Problem) -> int:
    """Return a checksum that stays the same when an edit moves the warning to another line."""
    file = warning.position.file if warning.position is not None else ""
    return zlib.crc32(f"{warning.code} {file} {warning.message}".encode(errors="replace"))
