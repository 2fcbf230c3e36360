"""The input that tells the engine about the problems of a commit that waits for its promotion."""

from __future__ import annotations

from stackd.base.ids import RevisionId
from stackd.base.records import Record


class ReportCandidate(Record):
    """Report of a failure of a revision's tasks, responses or runs. `problem` is "" once there is none."""

    revision: RevisionId
    problem: str
