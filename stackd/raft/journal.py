"""The in-memory Raft log, which implements pysyncobj's `Journal` interface on top of the write-ahead log.

The library modifies the journal during a tick. The changes reach the disk only when the node calls `write` and `sync`, and the
node holds back messages that depend on them until then. A failed write is undone with `roll_back`, so memory never gets ahead
of what could be written.

Element 0 is a placeholder (the anchor) for the entry before the first retained one: it has a position but no data. Membership
changes are indexed alongside the entries, so truncation, restart and snapshots all find the right membership.

pysyncobj's own journals are unsuitable: one is not persistent, and the other neither syncs nor verifies what it reads.
"""

from __future__ import annotations

from typing import overload

from stackd.base.errors import StackdError
from stackd.raft.frame import FileRecord, Kind
from stackd.raft.membership import Membership, decode_membership
from stackd.raft.message import LogEntry
from stackd.raft.state import EntryPosition
from stackd.raft.wal import WriteAheadLog

KEPT_BYTES = 8 * 1024 * 1024
"""Maximum total size of the Raft entries that stay in memory although a snapshot covers them, so that slightly lagging
followers can catch up without a snapshot.
"""


COMMIT_EVERY = 64
"""Number of committed Raft entries after which the commit index is saved to the write-ahead log again.

The saved index may lag, because the leader supplies the exact one after a restart. Saving it for every entry would add a
quarter to the cost of a small write.
"""


class Journal:
    """The in-memory copy of the Raft log's uncompacted entries, with the current term and vote, backed by the write-ahead log.
    Used only from the Raft thread.
    """

    def __init__(
        self, log: WriteAheadLog, snapshot: EntryPosition, entries: list[LogEntry], membership: Membership, initial: Membership
    ) -> None:
        """Initialize the in-memory Raft log with the `entries` that follow `snapshot`, and the Raft `membership` as of that
        snapshot.

        `initial` is the membership that this node received when it joined the cluster. It applies until the log contains a
        newer one.
        """
        self.snapshot = snapshot
        self.bytes_since_snapshot = sum(len(entry.data) for entry in entries)
        self._log = log
        self._entries = [LogEntry(b"", snapshot.index, snapshot.term), *entries]
        self._memberships = [(snapshot.index, membership), *_memberships_in(entries)]
        self._initial = initial
        self.membership = self._latest_membership()
        """The latest Raft membership in the log, whether or not it is committed."""
        self._commit = max(log.state.commit, snapshot.index)
        self._records: list[FileRecord] = []
        self._unwritten_from = len(self._entries)
        self._truncated: list[LogEntry] = []
        """Raft entries that are on disk but have been truncated in memory since the last write. They are put back if writing
        the truncation fails.
        """

    # -- The pysyncobj Journal interface

    def add(self, data: bytes, index: int, term: int, kind: int = Kind.ENTRY) -> None:
        self._entries.append(LogEntry(data, index, term, kind))
        if kind == Kind.MEMBERS:
            self._memberships.append((index, decode_membership(data)))
            self.membership = self._latest_membership()
        self._records.append(FileRecord(Kind(kind), index, term, data))

    def deleteEntriesFrom(self, offset: int) -> None:
        """Truncate the entries that conflict with the leader's log.

        Raises StackdError("raft.log.contradicted") instead of truncating a committed entry. That means a member has lost
        acknowledged data, and continuing would spread the loss.
        """
        first = self._entries[offset]
        if first.index <= self._commit:
            why = f"the leader's log conflicts with entry {first.index}, but entries up to {self._commit} are committed"
            raise StackdError(
                "raft.log.contradicted",
                why,
                hint="a member was restored from a backup or wiped; join this node to the cluster again",
            )
        if offset < self._unwritten_from:
            self._truncated = self._entries[offset : self._unwritten_from] + self._truncated
            self._unwritten_from = offset
        del self._entries[offset:]
        self._forget_memberships_from(first.index)
        self._records.append(FileRecord(Kind.TRUNCATE, first.index))

    @overload
    def __getitem__(self, place: int) -> LogEntry: ...
    @overload
    def __getitem__(self, place: slice) -> list[LogEntry]: ...
    def __getitem__(self, offset: int | slice) -> LogEntry | list[LogEntry]:
        return self._entries[offset]

    def __len__(self) -> int:
        return len(self._entries)

    def setRaftCommitIndex(self, index: int) -> None:
        """Advance the Raft commit index in memory. It is saved to disk only every COMMIT_EVERY entries, along with another
        write.
        """
        self._commit = max(self._commit, index)

    def getRaftCommitIndex(self) -> int:
        return self._commit

    def setCurrentTerm(self, term: int, vote: str | None) -> None:
        self._records.append(FileRecord(Kind.VOTE, term=term, body=(vote or "").encode()))

    def getCurrentTerm(self) -> int:
        return self._log.state.term

    def getVotedForNodeId(self) -> str | None:
        return self._log.state.vote or None

    def onOneSecondTimer(self) -> None:
        pass

    # -- Used by the node

    @property
    def anchor(self) -> EntryPosition:
        return EntryPosition(self._entries[0].index, self._entries[0].term)

    @property
    def last(self) -> EntryPosition:
        return EntryPosition(self._entries[-1].index, self._entries[-1].term)

    @property
    def written_index(self) -> int:
        """Return the index of the last entry written to the WAL. Only entries up to it may be sent to followers."""
        return self._entries[self._unwritten_from - 1].index

    def membership_at(self, index: int) -> Membership:
        return next(membership for at, membership in reversed(self._memberships) if at <= index)

    def entry(self, index: int) -> LogEntry:
        return self._entries[index - self._entries[0].index]

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if that entry is not in memory."""
        offset = index - self._entries[0].index
        return self._entries[offset].term if 0 <= offset < len(self._entries) else None

    def first_of_term(self, index: int) -> int:
        """Return the first uncommitted index that has the same term as the entry at `index`."""
        term = self.term_at(index)
        while index - 1 > max(self._commit, self.anchor.index) and self.term_at(index - 1) == term:
            index -= 1
        return index

    def batch(self, index: int, size: int) -> list[LogEntry]:
        """Return about `size` bytes of Raft entries starting at `index`, for one AppendEntries message. Only entries already
        written to the WAL are included, and at least one if any exists.
        """
        start = index - self._entries[0].index
        end = start
        while end < self._unwritten_from and size > 0:
            size -= len(self._entries[end].data)
            end += 1
        return self._entries[start:end]

    # -- Persistence

    @property
    def pending_records(self) -> int:
        """Return the number of records not yet written to the WAL."""
        return len(self._records)

    def write(self) -> None:
        """Write the in-memory changes to the Raft log to the WAL, without syncing it. Raises StorageFailed, after which the
        caller must undo the changes with `roll_back`, or LogUnusable.
        """
        if not self._records:
            return
        records = self._records
        if self._commit - self._log.state.commit >= COMMIT_EVERY:
            records = [*records, FileRecord(Kind.COMMIT, min(self._commit, self.last.index))]
        self.bytes_since_snapshot += self._log.write(records)
        self._mark_written()

    def sync(self) -> None:
        """Sync the WAL to disk. Raises LogUnusable."""
        self._log.sync()

    def roll_back(self) -> None:
        """Undo all in-memory changes to the Raft log since the last successful write to the WAL."""
        del self._entries[self._unwritten_from :]
        # The commit index may refer to the discarded entries; it must not cover the entries restored below.
        self._commit = min(self._commit, self._entries[-1].index)
        self._forget_memberships_from(self._entries[-1].index + 1)
        self._entries += self._truncated
        self._memberships += _memberships_in(self._truncated)
        self.membership = self._latest_membership()
        self._mark_written()

    def compact(self, position: EntryPosition, kept_entries: int) -> None:
        """Discard the log prefix covered by a durable local snapshot at `position`. Raises StorageFailed or LogUnusable."""
        self._log.drop_through(position.index)
        self.snapshot = position
        self.bytes_since_snapshot = sum(len(entry.data) for entry in self.batch(position.index + 1, 1 << 62))
        first = max(position.index - kept_entries, self.anchor.index)
        size = 0
        for entry in reversed(self._entries[first - self.anchor.index : position.index - self.anchor.index]):
            size += len(entry.data)
            if size > KEPT_BYTES:
                first = entry.index
                break
        self._drop_through(first)

    def install(self, position: EntryPosition, membership: Membership) -> None:
        """Replace the log up to `position` with a durable snapshot from the leader, and sync that change to the WAL.

        `position` must be above the local commit index. Later entries are kept only if the log matches the snapshot at
        `position`. Raises StorageFailed, after which `roll_back` restores the previous state, or LogUnusable.
        """
        records = [*self._records, FileRecord(Kind.SNAPSHOT, position.index, position.term)]
        continues = self.term_at(position.index) == position.term
        if not continues and position.index <= self.last.index:
            records.insert(-1, FileRecord(Kind.TRUNCATE, position.index))
        self._log.append(records)
        self._log.remove_before(position.index)
        later = [kept for kept in self._memberships if continues and kept[0] > position.index]
        if continues:
            self._drop_through(position.index)
        else:
            self._entries = [LogEntry(b"", position.index, position.term)]
        self._memberships = [(position.index, membership), *later]
        self.membership = self._latest_membership()
        self._commit = position.index
        self.snapshot = position
        self.bytes_since_snapshot = 0
        self._mark_written()

    def close(self) -> None:
        self._log.close()

    def _mark_written(self) -> None:
        self._records = []
        self._unwritten_from, self._truncated = len(self._entries), []

    def _drop_through(self, index: int) -> None:
        """Drop the in-memory Raft entries up to and including `index`. That entry's index and term are kept, for the
        AppendEntries consistency check.
        """
        offset = index - self._entries[0].index
        dropped = self._entries[offset]
        self._entries[: offset + 1] = [LogEntry(b"", dropped.index, dropped.term)]
        self._unwritten_from -= offset
        while len(self._memberships) > 1 and self._memberships[1][0] <= index:
            del self._memberships[0]

    def _forget_memberships_from(self, index: int) -> None:
        while self._memberships[-1][0] >= index:
            self._memberships.pop()
        self.membership = self._latest_membership()

    def _latest_membership(self) -> Membership:
        latest = self._memberships[-1][1]
        return latest if latest.is_newer_than(self._initial) else self._initial


def _memberships_in(entries: list[LogEntry]) -> list[tuple[int, Membership]]:
    return [(entry.index, decode_membership(entry.data)) for entry in entries if entry.kind == Kind.MEMBERS]
