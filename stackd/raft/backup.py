"""Reads and writes backup files, which contain a cluster's replicated state.

    header   the common file header (frame.py); records are encrypted with the cluster's backup key
    keys     a length, then a copy of the writer's key file. The backup can therefore be decrypted by itself,
             unless autolock is on, in which case the unlock key is also required
    records  the membership; the snapshot chunks; the entries after the snapshot; an END record with both counts

A backup contains no member-specific state, so any node can restore it (`restore.py`). It gets its final name only once it is
complete, so a backup that cannot be read back is corrupt and is rejected entirely.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

import msgspec

from stackd.base.errors import StackdError
from stackd.base.records import encode
from stackd.raft.directory import read_directory
from stackd.raft.disk import TEMPORARY_SUFFIX, SystemDisk, os_error_text, write_all
from stackd.raft.frame import HEADER_BYTES, FileHeader, FileRecord, Kind, RaftIdentity, RecordCodec, read_header
from stackd.raft.membership import Membership, decode_membership
from stackd.raft.sealing import Keyring, Sealer
from stackd.raft.snapshot import rechunk
from stackd.raft.state import EntryPosition
from stackd.raft.storage import read_history

BACKUP_MAGIC = b"stackdBK"

_WINDOW_BYTES = 4 * 1024 * 1024
"""Size of the read buffer, which is large enough for any record."""
_MAX_KEY_BYTES = 256 * 1024
_LENGTH_BYTES = 4
_ENTRIES = (Kind.ENTRY, Kind.MEMBERS)


@dataclass(frozen=True, slots=True)
class Content:
    """The data in a cluster backup: a Raft snapshot in `chunks`, the Raft membership at the snapshot's log `position`, and the
    log `entries` after it.
    """

    identity: RaftIdentity
    position: EntryPosition
    membership: Membership
    chunks: Iterable[bytes]
    entries: Iterable[FileRecord] = ()


def content_of(path: Path, keys: Keyring, initial: Membership) -> Content:
    """Read the snapshot, membership and log entries for a backup from a stopped manager's Raft directory, without modifying it.

    Entries not known to be committed are included, because they may have been acknowledged. `initial` is the membership to use
    if the directory has none. Raises the same StackdErrors as opening the directory.
    """
    directory = read_directory(path)
    history = read_history(directory.disk, keys, directory.identity, initial)
    entries = [FileRecord(Kind(entry.kind), entry.index, entry.term, entry.data) for entry in history.entries]
    chunks = history.snapshot.chunks() if history.snapshot else ()
    return Content(directory.identity, history.position, history.membership, chunks, entries)


def write_backup(path: Path, content: Content, sealer: Sealer, key_file: bytes) -> None:
    """Write the Raft data in `content` durably to a backup file, encrypted with `sealer`. `key_file`, the manager's file of
    encryption keys, is embedded unchanged so that the backup can be decrypted elsewhere.

    Raises StackdError("raft.backup.exists") or ("raft.backup.not_written").
    """
    store_backup(path, encode_backup(content, sealer, key_file))


def store_backup(path: Path, backup: Iterable[bytes]) -> None:
    """Write an encoded backup to `path` atomically and durably.

    Raises StackdError("raft.backup.exists") or ("raft.backup.not_written"), and leaves no partial file.
    """
    disk = SystemDisk(path.parent)
    if path.exists():
        raise StackdError("raft.backup.exists", f"cannot write the backup: {path} already exists")
    try:
        file = disk.create(path.name + TEMPORARY_SUFFIX)
        try:
            for chunk in backup:
                write_all(file, chunk)
            file.sync()
            disk.rename(path.name + TEMPORARY_SUFFIX, path.name)
            disk.sync_names()
        except BaseException:
            disk.remove(path.name + TEMPORARY_SUFFIX)
            raise
        finally:
            file.close()
    except OSError as exc:
        raise StackdError("raft.backup.not_written", f"cannot write {path}: {os_error_text(exc)}") from exc


def read_embedded_key_file(path: Path) -> bytes:
    """Return the copy of the manager's encryption key file that is embedded in the backup at `path` and is needed to decrypt
    it.

    Raises StackdError with raft.backup.unreadable, .foreign or .damaged, or raft.file.newer_version.
    """
    with _open(path) as file:
        _read_backup_header(path, file)
        return _read_key_file(path, file)


class BackupReader:
    """A sequential reader of a cluster backup file. Read the Raft snapshot with `chunks` and then the later log entries with
    `entries`, once each.
    """

    def __init__(self, path: Path, file: BinaryIO, sealer: Sealer) -> None:
        """Read the backup file's header and Raft membership.

        Raises StackdError with raft.backup.foreign, .damaged or .other_key, or raft.file.newer_version.
        """
        header = _read_backup_header(path, file)
        if header.key_id != sealer.key_id:
            detail = f"{path} is encrypted with key {header.key_id}, but the cluster's key is {sealer.key_id}"
            raise StackdError("raft.backup.other_key", detail, hint="use the keys embedded in the backup")
        _read_key_file(path, file)
        self.identity = header.identity
        self.position = EntryPosition(header.number, header.term)
        self._path = path
        self._file = file
        self._chunks = 0
        self._records = self._read(RecordCodec(header, sealer))
        self._next = next(self._records)
        self.membership = self._membership()

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks of the backup's snapshot. Raises StackdError("raft.backup.damaged")."""
        count = 0
        while self._next.kind is Kind.CHUNK and self._next.index == count:
            yield self._next.body
            self._advance()
            count += 1
        self._chunks = count

    def entries(self) -> Iterator[FileRecord]:
        """Yield the log entries after the snapshot, then verify that the backup is complete.

        Raises StackdError("raft.backup.damaged").
        """
        index = self.position.index
        while self._next.kind in _ENTRIES and self._next.index == index + 1:
            yield self._next
            self._advance()
            index += 1
        if self._next != FileRecord(Kind.END, self._chunks, index - self.position.index):
            raise self.damaged("a record is missing or out of order")

    def _advance(self) -> None:
        self._next = next(self._records)

    def _membership(self) -> Membership:
        try:
            if self._next.kind is not Kind.MEMBERS:
                raise self.damaged("the membership record is missing")
            membership: Membership = decode_membership(self._next.body)
        except msgspec.DecodeError as exc:
            raise self.damaged(str(exc)) from exc
        self._advance()
        return membership

    def _read(self, codec: RecordCodec) -> Iterator[FileRecord]:
        """Yield every record in the backup file, and verify that no data follows the END record."""
        window, before, at = b"", self._file.tell(), 0
        while True:
            decoded = codec.decode(window, at, before)
            if decoded is None:  # the record may extend past the buffer
                before, at = before + at, 0
                self._file.seek(before)
                window = self._file.read(_WINDOW_BYTES)
                decoded = codec.decode(window, at, before)
            if decoded is None:
                raise self.damaged(f"the record at byte {before} is corrupt or truncated")
            at = decoded.end
            if decoded.record.kind is Kind.END and (at < len(window) or self._file.read(1)):
                raise self.damaged("unexpected data after the end record")
            yield decoded.record

    def damaged(self, detail: str) -> StackdError:
        """Return a "raft.backup.damaged" error for this backup file."""
        return _damaged_error(self._path, detail)


@contextmanager
def open_backup(path: Path, sealer: Sealer) -> Iterator[BackupReader]:
    """Open the backup at `path` for reading.

    Raises StackdError("raft.backup.unreadable") and the errors of `BackupReader`.
    """
    with _open(path) as file:
        yield BackupReader(path, file, sealer)


def encode_backup(content: Content, sealer: Sealer, key_file: bytes) -> Iterator[bytes]:
    """Yield the bytes of a backup file that holds the Raft data in `content`, encrypted with `sealer`. `key_file`, the
    manager's file of encryption keys, is embedded unchanged so that the backup can be decrypted elsewhere.
    """
    header = FileHeader(BACKUP_MAGIC, content.position.index, content.position.term, content.identity, sealer.key_id)
    codec = RecordCodec(header, sealer)
    head = header.encode() + len(key_file).to_bytes(_LENGTH_BYTES) + key_file
    yield head
    offset = len(head)
    for record in _records(content):
        encoded = codec.encode(record, offset, 0)
        yield encoded
        offset += len(encoded)


def _records(content: Content) -> Iterator[FileRecord]:
    chunks = entries = 0
    yield FileRecord(Kind.MEMBERS, body=encode(content.membership))
    for chunk in rechunk(content.chunks):
        yield FileRecord(Kind.CHUNK, chunks, body=chunk)
        chunks += 1
    for entry in content.entries:
        yield entry
        entries += 1
    yield FileRecord(Kind.END, chunks, entries)


def _open(path: Path) -> BinaryIO:
    try:
        return open(path, "rb")
    except OSError as exc:
        raise StackdError("raft.backup.unreadable", f"cannot read {path}: {os_error_text(exc)}") from exc


def _read_backup_header(path: Path, file: BinaryIO) -> FileHeader:
    data = file.read(HEADER_BYTES)
    if not data.startswith(BACKUP_MAGIC):
        raise StackdError("raft.backup.foreign", f"{path} is not a stackd backup")
    return read_header(str(path), data, BACKUP_MAGIC)


def _read_key_file(path: Path, file: BinaryIO) -> bytes:
    length = int.from_bytes(file.read(_LENGTH_BYTES))
    key_file = file.read(length) if length <= _MAX_KEY_BYTES else b""
    if len(key_file) != length:
        raise _damaged_error(path, "the embedded key file is truncated")
    return key_file


def _damaged_error(path: Path, detail: str) -> StackdError:
    return StackdError("raft.backup.damaged", f"{path} is damaged: {detail}", hint="use another backup")
