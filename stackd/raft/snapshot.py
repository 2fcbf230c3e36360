"""Snapshot files: the complete state up to one log entry, stored as encrypted chunks.

A snapshot is written under a temporary name and renamed once it is complete and durable. Only then are the previous snapshot
and the log prefix removed. A snapshot file that cannot be read back is therefore corrupt, not half-written.

A snapshot from the leader is first named `received-*`, and is renamed only after the WAL records its installation. After a
crash at any point, startup can tell whether the installation took effect.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from io import BytesIO

from stackd.base.errors import StackdError
from stackd.raft.disk import TEMPORARY_SUFFIX, Disk, os_error_text, write_all
from stackd.raft.entry import StorageFailed
from stackd.raft.frame import (
    HEADER_BYTES,
    RESTORE_HINT,
    SNAPSHOT_MAGIC,
    DecodedRecord,
    FileHeader,
    FileRecord,
    Kind,
    RaftIdentity,
    RecordCodec,
    check_owner,
    read_header,
)
from stackd.raft.sealing import Keyring
from stackd.raft.state import EntryPosition

CHUNK_BYTES = 256 * 1024
"""Size of a snapshot chunk: large enough to amortize encryption, and small enough to hold the GIL only briefly."""

SYNC_BYTES = CHUNK_BYTES
"""Bytes of snapshot data written between syncs.

WAL syncs on the same disk wait for dirty snapshot data. A few MiB can delay them by half a second on a busy disk, which is
enough to trigger an election.
"""

_READ_BYTES = CHUNK_BYTES + 1024
"""Size of a read that is large enough for any snapshot record."""

_NAME = re.compile(r"(snapshot|received)-(\d{16})")


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A snapshot loaded into memory, with the state up to and including `position`.

    `membership` is the encoded membership at that position, or b"" if the writer was always the only member.
    """

    position: EntryPosition
    content: bytes
    membership: bytes = b""


class SnapshotWriter:
    """Writes one snapshot file. Not thread-safe. Methods raise OSError."""

    def __init__(
        self, disk: Disk, keys: Keyring, identity: RaftIdentity, position: EntryPosition, membership: bytes, name: str
    ) -> None:
        sealer = keys.current
        header = FileHeader(SNAPSHOT_MAGIC, position.index, position.term, identity, sealer.key_id)
        self.position = position
        self.content_bytes = 0
        self._disk = disk
        self._name = name
        self._codec = RecordCodec(header, sealer)
        self._size = self._unsynced = self._chunks = 0
        if name + TEMPORARY_SUFFIX in disk.names():  # left by an aborted attempt whose cleanup failed
            disk.remove(name + TEMPORARY_SUFFIX)
        self._file = disk.create(name + TEMPORARY_SUFFIX)
        try:
            self._write(header.encode())
            if membership:
                self._write(self._codec.encode(FileRecord(Kind.MEMBERS, body=membership), self._size, 0))
        except OSError:
            self.abort()
            raise

    def add(self, chunk: bytes) -> None:
        """Append a chunk of at most CHUNK_BYTES to the snapshot."""
        self._write(self._codec.encode(FileRecord(Kind.CHUNK, index=self._chunks, body=chunk), self._size, 0))
        self._chunks += 1
        self.content_bytes += len(chunk)
        if self._unsynced >= SYNC_BYTES:
            self._file.sync()
            self._unsynced = 0

    def finish(self) -> None:
        """Write the END record, sync the snapshot file, and rename it into place."""
        self._write(self._codec.encode(FileRecord(Kind.END, index=self._chunks), self._size, 0))
        self._file.sync()
        self._file.close()
        self._disk.rename(self._name + TEMPORARY_SUFFIX, self._name)
        self._disk.sync_names()

    def abort(self) -> None:
        """Close and delete the incomplete snapshot file. Failing to delete it is harmless."""
        self._file.close()
        try:
            self._disk.remove(self._name + TEMPORARY_SUFFIX)
        except OSError:
            pass

    def _write(self, data: bytes) -> None:
        write_all(self._file, data)
        self._size += len(data)
        self._unsynced += len(data)


class SnapshotReader:
    """Reads a snapshot file chunk by chunk, without loading all of it into memory."""

    def __init__(self, disk: Disk, keys: Keyring, identity: RaftIdentity, index: int, name: str) -> None:
        """Read the snapshot file's header and membership. Raises StackdError (raft.snapshot.damaged, raft.file.*) or
        OSError.
        """
        self._disk = disk
        self._name = name
        self._path = disk.path_of(self._name)
        header = read_header(self._path, disk.read_part(self._name, 0, HEADER_BYTES), SNAPSHOT_MAGIC)
        self._codec = RecordCodec(header, check_owner(self._path, header, identity, keys))
        if header.number != index:
            raise _damaged_error(self._path, 0, f"the file header has the wrong snapshot index {header.number}")
        self.position = EntryPosition(index, header.term)
        self._start = HEADER_BYTES
        self.membership = b""
        first = self._record_at(HEADER_BYTES)
        if first.record.kind is Kind.MEMBERS:
            self.membership, self._start = first.record.body, first.end

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks of the snapshot.

        Raises StackdError("raft.snapshot.damaged"), or OSError, including when a newer snapshot has replaced the file.
        """
        offset, count = self._start, 0
        while (decoded := self._record_at(offset)).record.kind is Kind.CHUNK:
            if decoded.record.index != count:
                raise _damaged_error(self._path, offset, "invalid record")
            yield decoded.record.body
            offset, count = decoded.end, count + 1
        if decoded.record != FileRecord(Kind.END, index=count) or self._disk.read_part(self._name, decoded.end, 1):
            raise _damaged_error(self._path, offset, "invalid record")

    def _record_at(self, offset: int) -> DecodedRecord:
        """Decode the record at `offset`. The result's `end` is an absolute file offset."""
        decoded = self._codec.decode(self._disk.read_part(self._name, offset, _READ_BYTES), 0, offset)
        if decoded is None:
            raise _damaged_error(self._path, offset, "invalid record")
        return decoded._replace(end=offset + decoded.end)


class SnapshotStore:
    """The snapshot files of one member. There is at most one, except briefly while it is being replaced."""

    def __init__(self, disk: Disk, keys: Keyring, identity: RaftIdentity) -> None:
        self._disk = disk
        self._keys = keys
        self._identity = identity
        self.latest_bytes = 0
        """Size of the content of the snapshot that was last loaded or written."""

    def latest(self) -> Snapshot | None:
        """Load the latest snapshot into memory, or return None if there is none.

        Raises StackdError with raft.snapshot.damaged or raft.file.*, or OSError on a read error.
        """
        reader = self.reader()
        if reader is None:
            return None
        content = _concatenate(reader.chunks())
        self.latest_bytes = len(content)
        return Snapshot(reader.position, content, reader.membership)

    def reader(self, log_index: int = 0) -> SnapshotReader | None:
        """Return a reader for the latest Raft snapshot, or None if there is none. Raises StackdError (raft.snapshot.damaged,
        raft.file.*) or OSError.

        `log_index` is the snapshot index recorded in the WAL. If a snapshot received from the leader has that index but was not
        renamed into place before a crash, that file is used.
        """
        if log_index in self._indexes("received"):
            return self._read(log_index, _received_file_name(log_index))
        indexes = self._indexes()
        return self._read(indexes[-1], _snapshot_file_name(indexes[-1])) if indexes else None

    def write(self, position: EntryPosition, chunks: Iterable[bytes], membership: bytes = b"") -> None:
        """Write `chunks` durably as the latest snapshot. Raises StorageFailed, and leaves no partial file."""
        try:
            writer = self._writer(position, membership, _snapshot_file_name(position.index))
            try:
                for chunk in rechunk(chunks):
                    writer.add(chunk)
                writer.finish()
                self.latest_bytes = writer.content_bytes
            except BaseException:
                writer.abort()
                raise
        except OSError as exc:
            raise StorageFailed(f"cannot write the snapshot at entry {position.index}: {os_error_text(exc)}") from exc

    def receive(self, position: EntryPosition, membership: bytes) -> SnapshotWriter:
        """Return a writer that stores a Raft snapshot arriving from the leader under a provisional file name. Raises OSError.

        Once the snapshot is complete and recorded in the WAL, call `adopt_received` to make it the current snapshot.
        """
        return self._writer(position, membership, _received_file_name(position.index))

    def adopt_received(self, index: int) -> None:
        """Make the Raft snapshot at `index` that was received from the leader the current snapshot, by renaming its file.
        Raises OSError.
        """
        self._disk.rename(_received_file_name(index), _snapshot_file_name(index))
        self._disk.sync_names()

    def adopt_installed(self, log_index: int) -> None:
        """Rename a Raft snapshot received from the leader into place, if a crash came after the WAL recorded its installation
        but before the rename. Raises OSError.

        `log_index` is the snapshot index recorded in the WAL.
        """
        if log_index in self._indexes("received"):
            self.adopt_received(log_index)

    def remove_received(self) -> None:
        """Delete the Raft snapshot files that were received from the leader but never installed. Raises OSError."""
        for index in self._indexes("received"):
            self._disk.remove(_received_file_name(index))

    def remove_before(self, index: int) -> None:
        """Remove snapshots older than `index`. Failing to remove one is harmless."""
        try:
            for older in self._indexes():
                if older < index:
                    self._disk.remove(_snapshot_file_name(older))
        except OSError:
            pass

    def _read(self, index: int, name: str) -> SnapshotReader:
        return SnapshotReader(self._disk, self._keys, self._identity, index, name)

    def _writer(self, position: EntryPosition, membership: bytes, name: str) -> SnapshotWriter:
        return SnapshotWriter(self._disk, self._keys, self._identity, position, membership, name)

    def _indexes(self, kind: str = "snapshot") -> list[int]:
        matches = (_NAME.fullmatch(name) for name in self._disk.names())
        return sorted(int(match[2]) for match in matches if match and match[1] == kind)


@dataclass(frozen=True, slots=True)
class SnapshotJob:
    """A Raft snapshot that is about to be written, with its log position and encoded membership. It can be written from any
    thread, so that the Raft thread is not blocked.
    """

    snapshots: SnapshotStore
    position: EntryPosition
    membership: bytes

    def write(self, chunks: Iterable[bytes]) -> None:
        """Write the snapshot durably. Raises StorageFailed, and leaves no partial file."""
        self.snapshots.write(self.position, chunks, self.membership)


def _concatenate(chunks: Iterable[bytes]) -> bytes:
    """Concatenate `chunks` without holding the data twice, as `bytes.join` would."""
    content = BytesIO()
    for chunk in chunks:
        content.write(chunk)
    return content.getvalue()


def rechunk(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Split a stream of snapshot data into chunks of CHUNK_BYTES, and yield them."""
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        while len(buffer) >= CHUNK_BYTES:
            yield bytes(buffer[:CHUNK_BYTES])
            del buffer[:CHUNK_BYTES]
    if buffer:
        yield bytes(buffer)


def _snapshot_file_name(index: int) -> str:
    return f"snapshot-{index:016d}"


def _received_file_name(index: int) -> str:
    return f"received-{index:016d}"


def _damaged_error(path: str, offset: int, detail: str) -> StackdError:
    return StackdError("raft.snapshot.damaged", f"{path} is damaged at byte {offset}: {detail}", hint=RESTORE_HINT)
