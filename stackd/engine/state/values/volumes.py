"""The locations of volumes, and the targets and pauses of their backups."""

from __future__ import annotations

import enum
from typing import Annotated, ClassVar

from stackd.base.ids import NodeId
from stackd.base.levels import members_since, since
from stackd.base.records import Record
from stackd.base.time import Instant

BACKUPS_LEVEL = 5
"""Cluster feature level (the set of features that all managers support) from which volume backups are available."""


class VolumeLocation(Record):
    """The node that already stored a replica's volume data before the service was deployed to the cluster."""

    volume: str
    service: str
    slot: int
    node_id: NodeId


class BackupTarget(Record):
    """A destination for volume backups. `sealed` holds its credentials, encrypted with the cluster key, and `parts` names
    them.
    """

    needs_level: ClassVar[int] = BACKUPS_LEVEL

    name: str
    location: str
    sealed: bytes
    created_at: Instant
    parts: tuple[str, ...] = ()
    restored: Annotated[tuple[str, ...], since(6)] = ()
    """The IDs of the snapshots that were restored from it, oldest first. No retention policy deletes them."""

    def __repr__(self) -> str:
        return f"BackupTarget({self.name}: {self.location})"


class PauseReason(enum.StrEnum):
    RESTORING = "restoring"
    RESTORED = "restored"
    RELEASED = "released"
    FOREIGN = "foreign"


members_since(7, PauseReason.FOREIGN)


class BackupPause(Record):
    """The record that a volume's scheduled backups are paused until a user resumes them, for example after a restore (see
    `backup_pauses`).
    """

    needs_level: ClassVar[int] = 6

    volume: str
    reason: PauseReason
    at: Instant
