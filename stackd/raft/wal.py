"""The write-ahead log (WAL), which makes Raft state durable before it is acknowledged.

The log is a sequence of numbered segments. A segment is renamed into place only when its START record is durable, and is
complete before the next one appears. So only the last segment can end in a torn write or in preallocated zeros. The START
record repeats the log position, vote, commit index and snapshot, so earlier segments can be deleted once a snapshot covers
their entries. `recovery.py` reads the log back.

Invariants: records are written immediately and are durable after the next `sync`; a leader sends its entries to followers
between the two. After a failed write, the file is truncated to where that write began. After a failed sync, the log rejects
every operation until the process restarts.

The log is not thread-safe, and keeps no entries in memory. SQLite could do its job, but this is a stored format that every
later release must read anyway.
"""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.errors import Unavailable
from stackd.raft.disk import TEMPORARY_SUFFIX, Disk, DiskFile, os_error_text, write_all
from stackd.raft.entry import StorageFailed
from stackd.raft.frame import LOG_MAGIC, FileHeader, FileRecord, Kind, RaftIdentity, RecordCodec
from stackd.raft.recovery import RecoveredLog, Segment
from stackd.raft.sealing import Keyring, Sealer
from stackd.raft.state import LogState

SEGMENT_BYTES = 4 * 1024 * 1024
"""Size at which a new WAL segment is started. It bounds how much data a restart has to read that a snapshot already covers."""

PREALLOCATE_WRITES = 32
"""The WAL preallocates space for this many more writes as large as the last one, at least MIN_PREALLOCATE_BYTES and at most a
fixed fraction of a segment.

Preallocation is slow but rare. Small writes preallocate little, so a full disk is noticed early.
"""
MIN_PREALLOCATE_BYTES = 128 * 1024
PREALLOCATE_SEGMENT_DIVISOR = 2
"""At most the WAL segment size divided by this number is preallocated at once, because the space may never be used."""

FREE_SPACE_HINT = (
    "free some space on the data directory's disk; no acknowledged data was lost, and writes will resume automatically"
)


class LogUnusable(Unavailable):
    """A WAL sync failed, so the on-disk state is unknown until the log is read back after a restart."""

    def __init__(self, cause: str) -> None:
        self.cause = cause
        super().__init__(
            "raft.log.unusable",
            f"failed to sync the Raft log to disk: {cause}",
            hint="check the disk, then restart the daemon to reload the log",
        )


class WriteAheadLog:
    """An open write-ahead log. Use `create` to initialize a new log, and `resume` to open one read by `recovery.read_log`."""

    def __init__(
        self,
        disk: Disk,
        keys: Keyring,
        identity: RaftIdentity,
        recovered: RecoveredLog,
        file: DiskFile,
        *,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> None:
        self._disk = disk
        self._keys = keys
        self._identity = identity
        self._segment_bytes = segment_bytes
        self._state = recovered.state
        self._segments = recovered.segments
        self._file = file
        self._bytes = self._synced_bytes = self._preallocated_until = recovered.valid_bytes
        self._sealer = recovered.sealer
        self._codec = RecordCodec(_header(self._segments[-1].number, identity, self._sealer), self._sealer)
        self._failed = ""

    @staticmethod
    def create(disk: Disk, keys: Keyring, identity: RaftIdentity) -> None:
        """Write the first segment of an empty log. Raises OSError."""
        file, _ = _new_segment(disk, keys.current, identity, Segment(1), LogState())
        file.close()
        disk.sync_names()

    @classmethod
    def resume(
        cls, disk: Disk, keys: Keyring, identity: RaftIdentity, recovered: RecoveredLog, *, segment_bytes: int = SEGMENT_BYTES
    ) -> WriteAheadLog:
        """Reopen a recovered log for appending. Raises StorageFailed.

        Truncates a torn tail and syncs the last segment, because the previous process may have died between a write and its
        sync.
        """
        last = recovered.segments[-1].name
        try:
            file = disk.open_for_append(last)
            file.truncate(recovered.valid_bytes)
            file.sync()
            for name in recovered.obsolete_segments:
                disk.remove(name)
        except OSError as exc:
            raise StorageFailed(f"cannot reopen {disk.path_of(last)} for writing: {os_error_text(exc)}") from exc
        return cls(disk, keys, identity, recovered, file, segment_bytes=segment_bytes)

    @property
    def state(self) -> LogState:
        """Return the Raft log state after all written records. It is durable after `sync`; the caller must not modify it."""
        return self._state

    @property
    def unsynced(self) -> bool:
        """Return True if data has been written since the last sync."""
        return self._synced_bytes < self._bytes

    def append(self, records: Sequence[FileRecord]) -> int:
        """Write and sync `records`, and return their size in bytes. Raises the errors of `write` and `sync`."""
        size = self.write(records)
        self.sync()
        return size

    def write(self, records: Sequence[FileRecord]) -> int:
        """Write `records` and return their size in bytes. A crash before the next `sync` may lose them.

        Raises StorageFailed if the write fails (the log is unchanged, and the write may be retried), LogUnusable if the on-disk
        state is unknown, or ValueError if the records are inconsistent with the log (nothing is written).
        """
        if self._failed:
            raise LogUnusable(self._failed)
        next_state = self._state.copy()
        for record in records:
            next_state.apply(record)
        if self._bytes >= self._segment_bytes or self._keys.current.key_id != self._sealer.key_id:
            self._begin_segment()
        data = self._encode(records)
        self._write(data)
        self._state = next_state
        self._bytes += len(data)
        if self._bytes > self._preallocated_until:
            self._preallocate(len(data))
        for record in records:
            self._segments[-1].track(record)
        return len(data)

    def sync(self) -> None:
        """Make all written records durable. Raises LogUnusable."""
        if self._failed:
            raise LogUnusable(self._failed)
        if self.unsynced:
            self._sync()

    def drop_through(self, index: int) -> None:
        """Discard the entries up to `index`, which a durable snapshot covers.

        Raises the errors of `append`, or ValueError if the entry is not in the log.
        """
        self.append([FileRecord(Kind.SNAPSHOT, index, self._state.term_of(index))])
        self.remove_before(index)

    def remove_before(self, index: int) -> None:
        """Delete the segments covered by the snapshot at `index`, which must already be recorded durably in the log."""
        try:
            while len(self._segments) > 1 and self._segments[0].last_index <= index:
                self._disk.remove(self._segments[0].name)
                del self._segments[0]
        except OSError:
            pass  # harmless: retried after the next snapshot or at the next start

    def close(self) -> None:
        self._file.close()

    def _encode(self, records: Sequence[FileRecord]) -> bytes:
        batch, end = [], self._bytes
        for record in records:
            batch.append(self._codec.encode(record, end, self._synced_bytes))
            end += len(batch[-1])
        return b"".join(batch)

    def _write(self, data: bytes) -> None:
        try:
            write_all(self._file, data)
        except OSError as exc:
            self._undo_failed_write()
            raise StorageFailed(f"cannot write the Raft log: {os_error_text(exc)}", hint=FREE_SPACE_HINT) from exc

    def _preallocate(self, written: int) -> None:
        """Preallocate zeros after the data that was just written.

        Syncing a write that grows the file waits for the file system's journal, including other processes' changes. Syncing an
        overwrite waits only for its own data.
        """
        size = min(max(PREALLOCATE_WRITES * written, MIN_PREALLOCATE_BYTES), self._segment_bytes // PREALLOCATE_SEGMENT_DIVISOR)
        try:
            self._file.preallocate(size)
        except OSError:
            pass  # the disk is full, so let the file grow with each write for as long as it can
        self._preallocated_until = self._bytes + size

    def _undo_failed_write(self) -> None:
        """Truncate the remains of a failed write, and sync so that a crash cannot bring back an entry reported as failed."""
        try:
            self._truncate()
        except OSError as exc:
            self._failed = os_error_text(exc)
            raise LogUnusable(self._failed) from exc
        self._sync()

    def _truncate(self) -> None:
        """Truncate the segment at the end of its last record."""
        self._file.truncate(self._bytes)
        self._preallocated_until = self._bytes

    def _sync(self) -> None:
        try:
            self._file.sync()
        except OSError as exc:
            # After a failed fsync, Linux drops the dirty pages and reports success next time, so a retry would acknowledge data
            # that was never written. The on-disk state is unknown, so the log must stop.
            self._failed = os_error_text(exc)
            raise LogUnusable(self._failed) from exc
        self._synced_bytes = self._bytes

    def _begin_segment(self) -> None:
        """Start a new segment. The previous one is truncated and synced, and stays open until the new one is in place."""
        segment, sealer = Segment(self._segments[-1].number + 1), self._keys.current
        try:
            self._truncate()
            self._sync()
            file, size = _new_segment(self._disk, sealer, self._identity, segment, self._state)
        except OSError as exc:
            raise StorageFailed(f"cannot create a new Raft log segment: {os_error_text(exc)}", hint=FREE_SPACE_HINT) from exc
        self._file.close()
        self._file, self._bytes, self._synced_bytes, self._preallocated_until = file, size, size, size
        self._segments.append(segment)
        self._sealer = sealer
        self._codec = RecordCodec(_header(segment.number, self._identity, sealer), sealer)
        try:
            self._disk.sync_names()
        except OSError as exc:
            self._failed = os_error_text(exc)  # a crash could lose the directory entry, and with it the whole segment
            raise LogUnusable(self._failed) from exc


def _header(number: int, identity: RaftIdentity, sealer: Sealer) -> FileHeader:
    return FileHeader(LOG_MAGIC, number, 0, identity, sealer.key_id)


def _new_segment(disk: Disk, sealer: Sealer, identity: RaftIdentity, segment: Segment, state: LogState) -> tuple[DiskFile, int]:
    """Create a segment with its header and START record, sync it, and rename it into place. Return the file and its size.

    The caller must sync the directory. Raises OSError, and leaves no partial file.
    """
    header = _header(segment.number, identity, sealer)
    prefix = header.encode()
    prefix += RecordCodec(header, sealer).encode(state.start_record(), len(prefix), 0)
    temporary = segment.name + TEMPORARY_SUFFIX
    if temporary in disk.names():  # left by a crash or by a failed cleanup
        disk.remove(temporary)
    file = disk.create(temporary)
    try:
        write_all(file, prefix)
        file.sync()
        disk.rename(temporary, segment.name)
    except OSError:
        file.close()
        disk.remove(temporary)
        raise
    return file, len(prefix)
