"""The follower side of InstallSnapshot: streams the leader's chunks to disk, then replaces the log with the snapshot.

If the snapshot is no newer than the local commit index, the follower responds with that index. Chunks that are out of order or
from another term are ignored, and the response always names the next expected chunk.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import msgspec

from stackd.base.errors import StackdError
from stackd.raft.consensus import Installed
from stackd.raft.disk import reason
from stackd.raft.hardened import Hardened
from stackd.raft.journal import Journal
from stackd.raft.membership import Membership, check_level, decode_membership
from stackd.raft.message import AnyMessage, Piece, PieceTaken
from stackd.raft.snapshot import Snapshots, SnapshotWriter
from stackd.raft.state import Position
from stackd.raft.wal import LogUnusable

log = logging.getLogger(__name__)


class Installation:
    """Receives snapshots from the Raft leader, one at a time."""

    def __init__(
        self,
        raft: Hardened,
        journal: Journal,
        snapshots: Snapshots,
        feature_level: int,
        hold: Callable[[str, AnyMessage], None],
    ) -> None:
        """Initialize the receiver. `send_after_sync` queues a response until the next WAL sync."""
        self._raft = raft
        self._journal = journal
        self._snapshots = snapshots
        self._feature_level = feature_level
        self._hold = hold
        self._writer: SnapshotWriter | None = None
        self._source: tuple[str, int] = ("", 0)
        self._next_number = 0

    def take(self, peer: str, piece: Piece) -> Installed | None:
        """Store a snapshot chunk, and install the snapshot if the chunk is the last.

        Raises StorageFailed if the log cannot be written (the caller must roll back the journal), LogUnusable, or StackdError
        if this member cannot use the snapshot.
        """
        if piece.term < self._raft.term():
            self._raft.send_stale_term(peer)
            return None
        self._raft.acknowledge_leader(peer, piece.term, self._raft.commit_index())
        installed = None
        if piece.index > self._raft.commit_index():
            try:
                is_whole = self._write(peer, piece)
            except OSError as error:
                log.warning("failed to store a snapshot from the leader: index=%d error=%s", piece.index, reason(error))
                self._abandon()
                return None
            if not is_whole:
                self._ask_for_next(peer, piece)
                return None
            installed = self._install(piece)
        self._abandon()
        self._raft.acknowledge_entries(peer, self._raft.commit_index() + 1, piece.round)
        return installed

    def _write(self, peer: str, piece: Piece) -> bool:
        """Write the chunk if it is the expected one. Return True once the snapshot is complete and durable.

        The file keeps its `received-` name. Raises OSError.
        """
        position = Position(piece.index, piece.snapshot_term)
        if self._writer is None or self._writer.position != position or self._source != (peer, piece.term):
            self._abandon()
            if piece.number > 0:
                return False
            self._writer = self._snapshots.receive(position, piece.membership)
            self._source = (peer, piece.term)
        if piece.number != self._next_number:
            return False
        if piece.data:
            self._writer.add(piece.data)
        if piece.is_last:
            self._writer.finish()
            self._writer = None
        self._next_number += 1
        return piece.is_last

    def _ask_for_next(self, peer: str, piece: Piece) -> None:
        answer = PieceTaken(
            epoch=piece.epoch, term=piece.term, index=piece.index, next_number=self._next_number, round=piece.round
        )
        self._hold(peer, answer)

    def _install(self, piece: Piece) -> Installed:
        """Record the snapshot in the log, then rename its file into place. Startup recovers from a crash between the two."""
        membership = _membership_in(piece)
        check_level(membership, self._feature_level)
        self._journal.install(Position(piece.index, piece.snapshot_term), membership)
        try:
            self._snapshots.adopt_received(piece.index)
            self._snapshots.remove_before(piece.index)
            snapshot = self._snapshots.latest()
        except OSError as error:
            raise LogUnusable(reason(error)) from error
        self._raft.installed(piece.index)
        return Installed(piece.index, snapshot.content if snapshot else b"")

    def _abandon(self) -> None:
        if self._writer is not None:
            self._writer.abandon()
        self._writer, self._next_number = None, 0


def _membership_in(piece: Piece) -> Membership:
    try:
        return decode_membership(piece.membership)
    except msgspec.DecodeError as exc:
        raise StackdError("raft.membership.damaged", f"cannot decode the membership in the leader's snapshot: {exc}") from exc
