"""Log compaction: decides when to take a snapshot, then discards the log prefix and the previous snapshot.

The snapshot is written between `begin` and `finish` by `SnapshotJob.write`, in any thread. Everything in this module runs in
the Raft node's thread.
"""

from __future__ import annotations

from stackd.base.records import encode
from stackd.raft.backup import Content
from stackd.raft.consensus import SnapshotView
from stackd.raft.frame import RaftIdentity
from stackd.raft.journal import Journal
from stackd.raft.settings import Settings
from stackd.raft.snapshot import SnapshotJob, SnapshotStore
from stackd.raft.state import EntryPosition


class Compaction:
    """Schedules snapshots and compacts the log of one Raft node."""

    def __init__(self, journal: Journal, snapshots: SnapshotStore, settings: Settings) -> None:
        self._journal = journal
        self._snapshots = snapshots
        self._settings = settings
        self._retry_at = 0

    def is_due(self, published: int) -> bool:
        """Return True if the Raft log has grown enough for a new snapshot. `published` is the index of the last committed entry
        delivered to the state machine.
        """
        if published < self._retry_at:
            return False
        settings, entries = self._settings, published - self._journal.snapshot.index
        size = min(max(settings.min_snapshot_bytes, self._snapshots.latest_bytes), settings.snapshot_bytes)
        return entries >= settings.snapshot_entries or self._journal.bytes_since_snapshot >= size

    def begin(self, index: int, published: int) -> SnapshotJob | None:
        """Return a job that writes a Raft snapshot at log `index`. Return None if an equally recent snapshot exists, or if
        `index` is past `published`, the last entry delivered to the state machine.
        """
        term = self._journal.term_at(index)
        if term is None or not self._journal.snapshot.index < index <= published:
            return None
        return SnapshotJob(self._snapshots, EntryPosition(index, term), encode(self._journal.membership_at(index)))

    def backup_content(self, identity: RaftIdentity, view: SnapshotView) -> Content | None:
        """Combine a point-in-time copy of the state machine (`view`) with the Raft term and membership at its log index, for a
        backup. Return None if a snapshot from the leader has since replaced that log entry.
        """
        term = self._journal.term_at(view.index)
        if term is None:
            return None
        return Content(identity, EntryPosition(view.index, term), self._journal.membership_at(view.index), view.chunks())

    def finish(self, job: SnapshotJob) -> None:
        """Discard the Raft log prefix and the older snapshots that are obsolete now that `job` has durably written a new
        snapshot. Raises StorageFailed or LogUnusable.
        """
        if job.position.index > self._journal.snapshot.index:
            # Remove the old snapshot first: on a full disk, the log record may need its space.
            self._snapshots.remove_before(job.position.index)
            has_peers = len(self._journal.membership.addresses) > 1
            self._journal.compact(job.position, self._settings.kept_entries if has_peers else 0)
        else:  # the leader sent a newer snapshot in the meantime
            self._snapshots.remove_before(self._journal.snapshot.index)

    def on_failure(self, published: int) -> None:
        """Postpone the next Raft snapshot after a failed one, until a configured number of entries after index `published` have
        been committed.
        """
        self._retry_at = published + self._settings.snapshot_retry_entries
