"""The on-disk format of WAL segments and snapshots: a header that identifies the owner, then encrypted records.

    header   magic  version  feature level  number  term  cluster  member  key id  crc          128 bytes, plain
    record   marker  crc  length  kind  synced  index  term  | sealed body                        37 bytes + body + 28

This module interprets neither the sequence of records (see `wal.py` and `snapshot.py`) nor their bodies.

Each body is encrypted with the file header and the record's offset, kind, index and term as associated data, so a record cannot
be moved, replayed or copied to another file undetected. The CRC detects corruption cheaply and without a key.

`synced` is the file size known to be durable when the record was written. It distinguishes a torn write from corruption: if a
later valid record shows that an invalid record's offset had been synced, then the invalid record was once valid, and was
acknowledged.
"""

from __future__ import annotations

import enum
import hashlib
import struct
import zlib
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from stackd.base.errors import StackdError
from stackd.raft.entry import MAX_ENTRY_BYTES
from stackd.raft.sealing import Keyring, Sealer

LOG_MAGIC = b"stackdWL"
SNAPSHOT_MAGIC = b"stackdSN"

FORMAT_VERSION = 1
"""Version of the header and record layout. Files with a higher version are rejected."""

FILE_LEVEL = 1
"""Version of the set of record types that Raft log and snapshot files may contain, raised for each new type. Files with a
higher one are rejected.

The format version of the data inside Raft entries is separate, and is recorded in the Raft membership.
"""

MAX_BODY_BYTES = MAX_ENTRY_BYTES + 1024
"""Maximum size of a record body. A larger length field is treated as corruption and is never allocated."""

RESTORE_HINT = "nothing was changed; restore the data directory from a backup"
"""Hint attached to errors about corrupt Raft files."""

_HEADER = struct.Struct("<8sHHQQ32s32s32sI")
_VERSION = struct.Struct("<8sHH")
_RECORD = struct.Struct("<4sIIBQQQ")
_CRC_FIELDS = struct.Struct("<IBQQQ")
_ASSOCIATED_DATA = struct.Struct("<QBQQQ")
_CRC_OFFSET = _RECORD.size - _CRC_FIELDS.size
"""Offset in an on-disk record of the first byte that its CRC covers. Only the leading magic bytes and the CRC itself come
before it.
"""

_MARKER = b"\xf5SRD"
"""Magic bytes at the start of every record, used to find valid records after an invalid one."""

HEADER_BYTES = _HEADER.size


class Kind(enum.IntEnum):
    """The type of a record in a Raft log, snapshot or backup file. The values are part of the file format."""

    START = 1
    """First record of a write-ahead log segment, with the index and term of the preceding Raft entry."""
    ENTRY = 2
    TRUNCATE = 3
    """Discards the log entries from `index` onward."""
    VOTE = 4
    """Records the member's current `term` and, in the body, the candidate it voted for, if any."""
    COMMIT = 5
    """Marks the log entries up to `index` as committed."""
    SNAPSHOT = 6
    """Records that a snapshot covers the log up to the entry at `index` and `term`."""
    CHUNK = 7
    """A chunk of snapshot data. `index` is the chunk number, starting at 0."""
    END = 8
    """Last record of a snapshot. `index` is the number of chunks."""
    MEMBERS = 9
    """A membership change entry or, as the first record of a snapshot, the membership at the snapshot's index."""


_KINDS = {int(kind): kind for kind in Kind}


class FileRecord(msgspec.Struct, frozen=True):
    """A decrypted record of a WAL segment, snapshot or backup."""

    kind: Kind
    index: int = 0
    term: int = 0
    body: bytes = b""


class DecodedRecord(NamedTuple):
    """A record decoded from a Raft file. `synced` is the file size that was known to be durable when it was written, and `end`
    is the offset of the next record.
    """

    record: FileRecord
    synced: int
    end: int


@dataclass(frozen=True, slots=True)
class RaftIdentity:
    """The cluster ID and node ID that are written into every Raft file, to detect files copied from another cluster or node.
    Each is at most 32 ASCII characters.
    """

    cluster: str
    member: str


@dataclass(frozen=True, slots=True)
class FileHeader:
    """The unencrypted header of a Raft log segment, snapshot or backup file. `number` is the segment's sequence number, or the
    last log index that the snapshot covers.
    """

    magic: bytes
    number: int
    term: int
    identity: RaftIdentity
    key_id: str

    def encode(self) -> bytes:
        plain = _HEADER.pack(
            self.magic,
            FORMAT_VERSION,
            FILE_LEVEL,
            self.number,
            self.term,
            _padded(self.identity.cluster),
            _padded(self.identity.member),
            _padded(self.key_id),
            0,
        )[:-4]
        return plain + _crc(plain)


def read_header(path: str, data: bytes, magic: bytes) -> FileHeader:
    """Parse and validate the header of the Raft file `path`.

    Raises StackdError with raft.file.foreign, .newer_version, .newer_feature_level or .damaged_header.
    """
    if len(data) < _VERSION.size or data[: len(magic)] != magic:
        raise StackdError("raft.file.foreign", f"{path} was not written by stackd", hint="move it out of the data directory")
    _, version, level = _VERSION.unpack_from(data)
    if version > FORMAT_VERSION:
        message = f"{path} has format version {version}, but this stackd supports only versions up to {FORMAT_VERSION}"
        raise StackdError("raft.file.newer_version", message, hint="upgrade stackd")
    if (
        len(data) < HEADER_BYTES
        or zlib.crc32(data[: HEADER_BYTES - 4]).to_bytes(4, "little") != data[HEADER_BYTES - 4 : HEADER_BYTES]
    ):
        raise StackdError(
            "raft.file.damaged_header", f"the first {HEADER_BYTES} bytes of {path} are damaged", hint=RESTORE_HINT
        )
    if level > FILE_LEVEL:
        message = f"{path} needs feature level (data format version) {level}, but this stackd supports only level {FILE_LEVEL}"
        raise StackdError("raft.file.newer_feature_level", message, hint="upgrade stackd")
    _, _, _, number, term, cluster, member, key_id, _ = _HEADER.unpack_from(data)
    return FileHeader(magic, number, term, RaftIdentity(_unpadded(cluster), _unpadded(member)), _unpadded(key_id))


def check_owner(path: str, header: FileHeader, identity: RaftIdentity, keys: Keyring) -> Sealer:
    """Check that a Raft file's header names this cluster and this node, and return the cipher from `keys` that decrypts the
    file.

    Raises StackdError with raft.file.other_cluster, .other_member or .other_key.
    """
    if header.identity.cluster != identity.cluster:
        message = f"{path} belongs to cluster {header.identity.cluster}, not to {identity.cluster}"
        raise StackdError(
            "raft.file.other_cluster",
            message,
            hint="restore this cluster's own Raft files, or start the daemon with the right --data-dir",
        )
    if header.identity.member != identity.member:
        message = f"{path} belongs to node {header.identity.member}, not to {identity.member}"
        raise StackdError(
            "raft.file.other_member",
            message,
            hint="a Raft log cannot be copied between nodes; join this node to the cluster again",
        )
    sealer = keys.find(header.key_id)
    if sealer is None:
        message = (
            f"{path} is encrypted with key {header.key_id}, which is not available; the current key is {keys.current.key_id}"
        )
        raise StackdError("raft.file.other_key", message, hint="restore the key file that belongs to this data directory")
    return sealer


class RecordCodec:
    """Encodes and decodes the encrypted, checksummed records of one Raft log segment, snapshot or backup file."""

    def __init__(self, header: FileHeader, sealer: Sealer) -> None:
        self._sealer = sealer
        self._file = hashlib.sha256(header.encode()).digest()[:16]

    def encode(self, record: FileRecord, offset: int, synced: int) -> bytes:
        """Encrypt and encode `record` for writing at `offset` in a Raft file. `synced`, the file size known to be durable, is
        stored with it so that recovery can tell a torn write from corruption.
        """
        associated = _ASSOCIATED_DATA.pack(offset, record.kind, synced, record.index, record.term)
        sealed = self._sealer.seal(record.body, self._file + associated)
        fields = _CRC_FIELDS.pack(len(sealed), record.kind, synced, record.index, record.term)
        crc = zlib.crc32(sealed, zlib.crc32(fields))
        return b"".join((_MARKER, crc.to_bytes(4, "little"), fields, sealed))

    def decode(self, data: bytes, offset: int, before: int = 0) -> DecodedRecord | None:
        """Decode the record at `offset` in `data`, or return None if it is invalid.

        `before` is the file offset at which `data` starts.
        """
        start = offset + _RECORD.size
        if start > len(data):
            return None
        marker, crc, length, kind, synced, index, term = _RECORD.unpack_from(data, offset)
        end = start + length
        if marker != _MARKER or length > MAX_BODY_BYTES or end > len(data) or kind not in _KINDS:
            return None
        if zlib.crc32(memoryview(data)[offset + _CRC_OFFSET : end]) != crc:
            return None
        try:
            body = self._sealer.open(
                data[start:end], self._file + _ASSOCIATED_DATA.pack(before + offset, kind, synced, index, term)
            )
        except StackdError:  # the record was written for another file or offset
            return None
        return DecodedRecord(FileRecord(_KINDS[kind], index, term, body), synced, end)

    def was_synced(self, data: bytes, offset: int) -> bool:
        """Return True if a later valid record in the log file `data` shows that the bytes at `offset` had already been fsynced.

        Each record stores the file size that was durable when it was written. An invalid record below that size is corruption,
        not a torn write.
        """
        at = data.find(_MARKER, offset + 1)
        while at >= 0:
            later = self.decode(data, at)
            if later is not None and later.synced > offset:
                return True
            at = data.find(_MARKER, at + 1)
        return False


def _crc(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")


def _padded(text: str) -> bytes:
    raw = text.encode("ascii")
    if not 0 < len(raw) <= 32:
        raise ValueError(f"an ID in a file header must have 1 to 32 characters: {text!r}")
    return raw


def _unpadded(raw: bytes) -> str:
    return raw.rstrip(b"\0").decode("ascii", "replace")
