"""The follower side of InstallSnapshot: streams the leader's chunks to disk, then replaces the log with the snapshot.

If the snapshot is no newer than the local commit index, the follower responds with that index. Chunks that are out of order or
from another term are ignored, and the response always names the next expected chunk.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import msgspec

from stackd.base.errors import StackdError
from stackd.raft.consensus import InstalledSnapshot
from stackd.raft.disk import os_error_text
from stackd.raft.hardened import HardenedSyncObj
from stackd.raft.journal import Journal
from stackd.raft.membership import Membership, check_level, decode_membership
from stackd.raft.message import AnyMessage, InstallSnapshot, InstallSnapshotResponse
from stackd.raft.snapshot import SnapshotStore, SnapshotWriter
from stackd.raft.state import EntryPosition
from stackd.raft.wal import LogUnusable

log = logging.getLogger(__name__)


class SnapshotReceiver:
    """Receives snapshots from the Raft leader, one at a time."""

    def __init__(
        self,
        raft: HardenedSyncObj,
        journal: Journal,
        snapshots: SnapshotStore,
        feature_level: int,
        send_after_sync: Callable[[str, AnyMessage], None],
    ) -> None:
        """Initialize the receiver of the leader's Raft snapshots. `feature_level` is the highest data format version that this
        node can read. `send_after_sync` sends a response once the WAL has next been synced.
        """
        self._raft = raft
        self._journal = journal
        self._snapshots = snapshots
        self._feature_level = feature_level
        self._send_after_sync = send_after_sync
        self._writer: SnapshotWriter | None = None
        self._source: tuple[str, int] = ("", 0)
        self._next_number = 0

    def receive(self, peer: str, chunk: InstallSnapshot) -> InstalledSnapshot | None:
        """Store a chunk of the Raft leader's snapshot. After the last chunk, install the snapshot and return it; otherwise
        return None.

        Raises StorageFailed if the log cannot be written (the caller must then roll back the in-memory log), LogUnusable, or
        StackdError if this member cannot use the snapshot.
        """
        if chunk.term < self._raft.term():
            self._raft.send_stale_term(peer)
            return None
        self._raft.acknowledge_leader(peer, chunk.term, self._raft.commit_index())
        installed = None
        if chunk.index > self._raft.commit_index():
            try:
                is_complete = self._write(peer, chunk)
            except OSError as error:
                log.warning("failed to store a snapshot from the leader: index=%d error=%s", chunk.index, os_error_text(error))
                self._abort()
                return None
            if not is_complete:
                self._request_next_chunk(peer, chunk)
                return None
            installed = self._install(chunk)
        self._abort()
        self._raft.acknowledge_entries(peer, self._raft.commit_index() + 1, chunk.round)
        return installed

    def _write(self, peer: str, chunk: InstallSnapshot) -> bool:
        """Append a chunk of the leader's Raft snapshot to a file if it is the next in sequence. Return True once the file is
        complete and durable.

        The file keeps a provisional name (`received-*`) until the snapshot is installed. Raises OSError.
        """
        position = EntryPosition(chunk.index, chunk.snapshot_term)
        if self._writer is None or self._writer.position != position or self._source != (peer, chunk.term):
            self._abort()
            if chunk.number > 0:
                return False
            self._writer = self._snapshots.receive(position, chunk.membership)
            self._source = (peer, chunk.term)
        if chunk.number != self._next_number:
            return False
        if chunk.data:
            self._writer.add(chunk.data)
        if chunk.is_last:
            self._writer.finish()
            self._writer = None
        self._next_number += 1
        return chunk.is_last

    def _request_next_chunk(self, peer: str, chunk: InstallSnapshot) -> None:
        response = InstallSnapshotResponse(
            epoch=chunk.epoch, term=chunk.term, index=chunk.index, next_number=self._next_number, round=chunk.round
        )
        self._send_after_sync(peer, response)

    def _install(self, chunk: InstallSnapshot) -> InstalledSnapshot:
        """Install a Raft snapshot whose last `chunk` has arrived from the leader: record it in the WAL, then rename its file
        into place. Startup recovers from a crash between the two.
        """
        membership = _decode_snapshot_membership(chunk)
        check_level(membership, self._feature_level)
        self._journal.install(EntryPosition(chunk.index, chunk.snapshot_term), membership)
        try:
            self._snapshots.adopt_received(chunk.index)
            self._snapshots.remove_before(chunk.index)
            snapshot = self._snapshots.latest()
        except OSError as error:
            raise LogUnusable(os_error_text(error)) from error
        self._raft.installed(chunk.index)
        return InstalledSnapshot(chunk.index, snapshot.content if snapshot else b"")

    def _abort(self) -> None:
        if self._writer is not None:
            self._writer.abort()
        self._writer, self._next_number = None, 0


def _decode_snapshot_membership(chunk: InstallSnapshot) -> Membership:
    try:
        return decode_membership(chunk.membership)
    except msgspec.DecodeError as exc:
        raise StackdError("raft.membership.damaged", f"cannot decode the membership in the leader's snapshot: {exc}") from exc
