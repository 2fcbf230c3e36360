"""The kind of a revision. It is derived from two stored fields, which only the record and its writers combine."""

from __future__ import annotations

import enum


class RevisionKind(enum.Enum):
    DEPLOYMENT = enum.auto()
    """Deploys a commit, a snapshot of a directory or the files of an `apply`."""
    ROLLBACK = enum.auto()
    """Returns a whole source to an earlier commit."""
    STACK_ROLLBACK = enum.auto()
    """Returns some stacks to earlier releases."""
    STACK_RETRY = enum.auto()
    """Tries the failed or rejected releases of some stacks again."""

    @property
    def is_rollback(self) -> bool:
        return self in (RevisionKind.ROLLBACK, RevisionKind.STACK_ROLLBACK)

    @property
    def moves_source(self) -> bool:
        """Return True if the source goes to the revision's commit, and False if it was there already and stays."""
        return self in (RevisionKind.DEPLOYMENT, RevisionKind.ROLLBACK)
