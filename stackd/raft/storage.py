"""Opens a member's Raft storage by loading its WAL and snapshot and checking them against each other.

Everything is read and verified before anything is modified. Operations that a crash interrupted are completed here.
"""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from stackd.base.errors import StackdError
from stackd.raft.disk import Disk, os_error_text, remove_temporary
from stackd.raft.entry import StorageFailed
from stackd.raft.frame import RESTORE_HINT, Kind, RaftIdentity
from stackd.raft.journal import Journal
from stackd.raft.membership import Membership, check_level, decode_membership
from stackd.raft.message import LogEntry
from stackd.raft.recovery import RecoveredLog, read_log
from stackd.raft.sealing import Keyring
from stackd.raft.settings import DEFAULT_SETTINGS, Settings
from stackd.raft.snapshot import Snapshot, SnapshotReader, SnapshotStore
from stackd.raft.state import EntryPosition
from stackd.raft.wal import WriteAheadLog


@dataclass(frozen=True, slots=True)
class Storage:
    """A Raft member's storage as loaded at startup: the log, the snapshot files, and the latest snapshot's bytes."""

    journal: Journal
    snapshots: SnapshotStore
    content: bytes | None
    """Content of the latest snapshot, or None if there is none."""


@dataclass(frozen=True, slots=True)
class StoredHistory:
    """The contents of a Raft member's files, loaded read-only for backup or recovery: the snapshot, the membership as of the
    snapshot, and the later log entries.
    """

    snapshot: SnapshotReader | None
    membership: Membership
    entries: list[LogEntry]
    initial: Membership
    """The Raft membership that this node received on joining the cluster. It applies until the log catches up with it."""

    @property
    def position(self) -> EntryPosition:
        """Return the snapshot's position, or (0, 0) if there is no snapshot."""
        return self.snapshot.position if self.snapshot else EntryPosition()

    @property
    def last_membership(self) -> Membership:
        """Return the membership in effect at the end of the log."""
        bodies = [entry.data for entry in self.entries if entry.kind == Kind.MEMBERS]
        latest: Membership = decode_membership(bodies[-1]) if bodies else self.membership
        return latest if latest.is_newer_than(self.initial) else self.initial


def read_history(disk: Disk, keys: Keyring, identity: RaftIdentity, initial: Membership) -> StoredHistory:
    """Read a Raft member's snapshot, membership and log entries from `disk` without modifying anything. `initial` is the
    membership to use if none is stored.

    Raises StackdError if the files are corrupt or inconsistent, or StorageFailed if they cannot be read.
    """
    try:
        recovered = read_log(disk, keys, identity)
        snapshot = SnapshotStore(disk, keys, identity).reader(recovered.state.snapshot.index)
        _check_log_meets_snapshot(disk.path_of(""), snapshot.position if snapshot else EntryPosition(), recovered)
        return StoredHistory(snapshot, *_membership_and_entries(snapshot, recovered, initial), initial)
    except OSError as exc:
        raise StorageFailed(f"cannot read {disk.path_of('')}: {os_error_text(exc)}") from exc


def open_storage(
    disk: Disk, keys: Keyring, identity: RaftIdentity, initial: Membership, settings: Settings = DEFAULT_SETTINGS
) -> Storage:
    """Open a member's WAL and snapshot. `initial` is the membership to use if neither contains one.

    Raises StackdError, without changing anything, with a code from recovery.py, snapshot.py or frame.py, or with
    raft.snapshot.missing, raft.log.behind_snapshot, raft.membership.damaged or raft.feature_level.newer. Raises StorageFailed
    if the directory cannot be read or written.
    """
    snapshots = SnapshotStore(disk, keys, identity)
    try:
        recovered = read_log(disk, keys, identity)
        snapshots.adopt_installed(recovered.state.snapshot.index)
        snapshot = snapshots.latest()
        at = snapshot.position if snapshot else EntryPosition()
        _check_log_meets_snapshot(disk.path_of(""), at, recovered)
        membership, entries = _membership_and_entries(snapshot, recovered, initial)
        check_level(membership, settings.feature_level)
        for body in recovered.memberships.values():
            check_level(decode_membership(body), settings.feature_level)
        log = WriteAheadLog.resume(disk, keys, identity, recovered, segment_bytes=settings.segment_bytes)
        snapshots.remove_received()
        remove_temporary(disk)
    except OSError as exc:
        raise StorageFailed(f"cannot read {disk.path_of('')}: {os_error_text(exc)}") from exc
    return Storage(Journal(log, at, entries, membership, initial), snapshots, snapshot.content if snapshot else None)


def _check_log_meets_snapshot(directory: str, at: EntryPosition, recovered: RecoveredLog) -> None:
    """Check that there is no gap between the Raft snapshot found on disk, which ends at position `at`, and the entries in the
    WAL. Raises StackdError if there is.

    After a crash, the snapshot may be newer than the one recorded in the WAL.
    """
    if at.index < recovered.state.snapshot.index:
        message = f"the snapshot at entry {recovered.state.snapshot.index} is missing in {directory}"
        raise StackdError("raft.snapshot.missing", message, hint=RESTORE_HINT)
    if at.index > recovered.state.last.index:
        message = f"the log in {directory} ends at entry {recovered.state.last.index}, before the snapshot at {at.index}"
        raise StackdError("raft.log.behind_snapshot", message, hint=RESTORE_HINT)


def _membership_and_entries(
    snapshot: Snapshot | SnapshotReader | None, recovered: RecoveredLog, initial: Membership
) -> tuple[Membership, list[LogEntry]]:
    """Return the membership at the snapshot and the log entries after it."""
    at = snapshot.position.index if snapshot else 0
    entries = []
    for entry in recovered.entries:
        body = recovered.memberships.get(entry.index)
        if body is None:
            entries.append(LogEntry(entry.data, entry.index, entry.term))
        else:
            entries.append(LogEntry(body, entry.index, entry.term, int(Kind.MEMBERS)))
    try:
        membership = decode_membership(snapshot.membership) if snapshot and snapshot.membership else initial
        for body in recovered.memberships.values():
            decode_membership(body)
    except msgspec.DecodeError as exc:
        message = f"cannot decode the membership stored in the Raft directory: {exc}"
        raise StackdError("raft.membership.damaged", message, hint=RESTORE_HINT) from exc
    return membership, [entry for entry in entries if entry.index > at]
