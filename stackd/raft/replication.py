"""The leader side of log replication: sends entries, heartbeats and snapshots. Replaces pysyncobj's sending code.

As in etcd, each follower is in one of three states. In *probe*, the point where its log diverges is unknown, and it gets only
heartbeats. In *replicate*, it gets pipelined batches of entries, up to a window. In *snapshot*, the entries that it needs are
compacted, and it gets snapshot chunks, also up to a window. Data in flight is always bounded, so a slow follower uses little
memory and a lost connection causes little retransmission.

Entries are sent after they are written to the leader's WAL but before they are synced. A failed write is rolled back, and no
follower may have seen its entries.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.raft.hardened import HardenedSyncObj
from stackd.raft.journal import Journal
from stackd.raft.message import AppendEntries, AppendEntriesResponse, InstallSnapshot, InstallSnapshotResponse, encode_message
from stackd.raft.snapshot import SnapshotReader, SnapshotStore

log = logging.getLogger(__name__)

BATCH_BYTES = 1024 * 1024
"""Target size of the entries in one AppendEntries message. The last entry may exceed it."""

WINDOW_BYTES = 4 * 1024 * 1024
"""Maximum unacknowledged entry bytes per follower: enough to keep a fast link busy during a slow sync."""

WINDOW_CHUNKS = 8
"""Maximum unacknowledged snapshot chunks (256 KiB each) per follower."""

STALLED_SECONDS = 2.0
"""A snapshot transfer restarts from the beginning if the follower acknowledges no chunk for this long."""


@dataclass(slots=True)
class _SnapshotTransfer:
    """The progress of sending a Raft snapshot, chunk by chunk, to one follower."""

    reader: SnapshotReader
    chunks: Iterator[bytes]
    next_chunk: bytes | None
    """The next snapshot chunk to send, read ahead so that the last chunk can be flagged."""
    acknowledged_at: float
    sent: int = 0
    acknowledged: int = 0


@dataclass(slots=True)
class _FollowerProgress:
    """The replication progress and in-flight data of one follower."""

    probing: bool = True
    window: deque[tuple[int, int]] = field(default_factory=deque)
    """Last index and size of each unacknowledged batch."""
    window_bytes: int = 0
    snapshot_transfer: _SnapshotTransfer | None = None

    def sent(self, last_index: int, size: int) -> None:
        self.window.append((last_index, size))
        self.window_bytes += size

    def acknowledge(self, index: int) -> None:
        """Remove the batches acknowledged up to `index` from the in-flight window."""
        while self.window and self.window[0][0] <= index:
            self.window_bytes -= self.window.popleft()[1]

    def probe(self) -> None:
        self.probing = True
        self.window.clear()
        self.window_bytes = 0


class _Encoded(NamedTuple):
    """An encoded AppendEntries message and its number of entries."""

    data: bytes
    entries: int


class Replication:
    """Replicates the log to followers while the local node is the leader."""

    def __init__(
        self,
        raft: HardenedSyncObj,
        journal: Journal,
        snapshots: SnapshotStore,
        clock: Callable[[], float],
        send: Callable[[str, bytes], None],
    ) -> None:
        self.round = 0
        """A counter that increases with each batch of linearizable reads (ReadIndex). Followers echo it, so the leader knows
        for which reads a response confirms its leadership.
        """
        self._raft = raft
        self._journal = journal
        self._snapshots = snapshots
        self._clock = clock
        self._send = send
        self._followers: dict[str, _FollowerProgress] = {}
        self._encoded: dict[tuple[int, int], _Encoded] = {}

    def connected(self, peer: str) -> None:
        self._followers[peer] = _FollowerProgress()

    def disconnected(self, peer: str) -> None:
        """Discard a follower's in-flight state, and rewind its next index to just after its match index."""
        self._followers.pop(peer, None)
        if self._raft.is_leading() and peer in self._raft.followers():
            self._raft.set_next_index(peer, max(self._raft.match_index(peer), self._journal.anchor.index) + 1)

    def begin_term(self) -> None:
        """Mark every follower's log position as unknown (etcd's probe state) when this member becomes the Raft leader."""
        self._followers = {peer: _FollowerProgress() for peer in self._followers}

    def send(self, *, heartbeat: bool) -> None:
        """Send each follower the Raft entries that it lacks, up to its limit of unacknowledged data. With `heartbeat`, send
        every follower a message even if it has no entries.
        """
        self._encoded.clear()
        for peer in self._raft.followers():
            follower = self._followers.get(peer)
            if follower is not None and (heartbeat or self._raft.next_index(peer) <= self._journal.written_index):
                self._send_to(peer, follower, heartbeat=heartbeat)

    def on_append_response(self, peer: str, message: AppendEntriesResponse) -> None:
        """Update a follower's progress after pysyncobj has processed its AppendEntries response."""
        follower = self._followers.get(peer)
        if follower is None:
            return
        if message.success:
            follower.probing = False
            follower.snapshot_transfer = None
            follower.acknowledge(message.next_index - 1)
        elif follower.snapshot_transfer is None:
            follower.probe()
            self._encoded.clear()
            self._send_to(peer, follower, heartbeat=True)

    def on_snapshot_response(self, peer: str, message: InstallSnapshotResponse) -> None:
        follower = self._followers.get(peer)
        transfer = follower.snapshot_transfer if follower else None
        if follower is None or transfer is None or transfer.reader.position.index != message.index:
            return
        if message.next_number < transfer.acknowledged:  # the follower restarted the transfer
            follower.snapshot_transfer = None
        else:
            transfer.acknowledged, transfer.acknowledged_at = message.next_number, self._clock()
        self._send_snapshot(peer, follower)

    def _send_to(self, peer: str, follower: _FollowerProgress, *, heartbeat: bool) -> None:
        next_index = self._raft.next_index(peer)
        if next_index <= self._journal.anchor.index:
            self._send_snapshot(peer, follower)
            if heartbeat:
                self._append(peer, self._journal.anchor.index + 1, 0)
        elif follower.probing:
            if heartbeat:
                self._append(peer, next_index, 0)
        elif not self._send_entries(peer, follower, next_index) and heartbeat:
            self._append(peer, next_index, 0)

    def _send_entries(self, peer: str, follower: _FollowerProgress, next_index: int) -> bool:
        """Send a follower batches of Raft entries from `next_index` until none remain or too much data is unacknowledged.
        Return True if any was sent.
        """
        first = next_index
        while next_index <= self._journal.written_index and follower.window_bytes < WINDOW_BYTES:
            message = self._append(peer, next_index, BATCH_BYTES)
            next_index += message.entries
            follower.sent(next_index - 1, len(message.data))
        self._raft.set_next_index(peer, next_index)
        return next_index > first

    def _append(self, peer: str, next_index: int, batch_bytes: int) -> _Encoded:
        """Send one AppendEntries message starting at `next_index`, possibly without entries.

        Followers at the same index, which is the usual case, share one encoded message.
        """
        key = (next_index, batch_bytes)
        if key not in self._encoded:
            entries = tuple(self._journal.batch(next_index, batch_bytes))
            message = AppendEntries(
                epoch=self._journal.membership.epoch,
                term=self._raft.term(),
                previous_index=next_index - 1,
                previous_term=self._journal.entry(next_index - 1).term,
                commit=self._raft.commit_index(),
                round=self.round,
                entries=entries,
            )
            self._encoded[key] = _Encoded(encode_message(message), len(entries))
        encoded = self._encoded[key]
        self._send(peer, encoded.data)
        return encoded

    def _send_snapshot(self, peer: str, follower: _FollowerProgress) -> None:
        """Send a follower the next chunks of the latest Raft snapshot, up to the limit of unacknowledged chunks. A stalled
        transfer restarts from the beginning.
        """
        transfer = follower.snapshot_transfer
        if transfer is None or self._clock() - transfer.acknowledged_at > STALLED_SECONDS:
            transfer = follower.snapshot_transfer = self._start_snapshot_transfer()
        if transfer is None:
            return
        try:
            while transfer.next_chunk is not None and transfer.sent - transfer.acknowledged < WINDOW_CHUNKS:
                data, transfer.next_chunk = transfer.next_chunk, next(transfer.chunks, None)
                self._send(peer, encode_message(self._snapshot_message(transfer, data)))
                transfer.sent += 1
        except (OSError, StackdError) as error:  # OSError: a newer snapshot replaced the file
            log.info("restarting snapshot transfer: peer=%s error=%s", peer, error)
            follower.snapshot_transfer = None

    def _start_snapshot_transfer(self) -> _SnapshotTransfer | None:
        try:
            reader = self._snapshots.reader()
            if reader is None:
                return None
            chunks = reader.chunks()
            return _SnapshotTransfer(reader, chunks, next(chunks, b""), self._clock())
        except (OSError, StackdError) as error:
            log.error("failed to read the snapshot for a follower: error=%s", error)
            return None

    def _snapshot_message(self, transfer: _SnapshotTransfer, data: bytes) -> InstallSnapshot:
        return InstallSnapshot(
            epoch=self._journal.membership.epoch,
            term=self._raft.term(),
            index=transfer.reader.position.index,
            snapshot_term=transfer.reader.position.term,
            membership=transfer.reader.membership,
            number=transfer.sent,
            data=data,
            is_last=transfer.next_chunk is None,
            round=self.round,
        )
