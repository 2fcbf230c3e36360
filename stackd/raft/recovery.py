"""Reads and verifies the write-ahead log at startup, without modifying it.

The last segment may end in a torn write; its valid prefix is used, and the caller truncates the rest. Any other invalid data is
corruption and is rejected with the file and offset, because silently losing entries would make this member contradict what it
has acknowledged. One case is undetectable: corruption of the very last write *after* it was synced looks like a torn write.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

import msgspec

from stackd.base.errors import StackdError
from stackd.raft.disk import Disk
from stackd.raft.entry import Entry
from stackd.raft.frame import (
    HEADER_BYTES,
    LOG_MAGIC,
    RESTORE_HINT,
    FileRecord,
    Kind,
    RaftIdentity,
    RecordCodec,
    check_owner,
    read_header,
)
from stackd.raft.sealing import Keyring, Sealer
from stackd.raft.state import LogState

_NAME = re.compile(r"log-(\d{16})")


@dataclass(slots=True)
class Segment:
    """A WAL segment file. `last_index` is the highest entry index written to it, including truncated entries."""

    number: int
    last_index: int = 0

    @property
    def name(self) -> str:
        return f"log-{self.number:016d}"

    def track(self, record: FileRecord) -> None:
        """Update the highest Raft entry index known to be in this WAL segment, given a `record` stored in it."""
        if record.kind in (Kind.ENTRY, Kind.MEMBERS) and record.index > self.last_index:
            self.last_index = record.index


@dataclass(slots=True)
class RecoveredLog:
    """The contents of a write-ahead log, as read from disk."""

    state: LogState
    entries: list[Entry]
    """The entries after the snapshot, in order. Membership changes appear with empty data."""
    memberships: dict[int, bytes]
    """The encoded membership of each membership change entry, by index."""
    segments: list[Segment]
    sealer: Sealer
    """The cipher that encrypts the records of the last WAL segment."""
    valid_bytes: int
    """Offset of the end of the last valid record in the last segment. Data after it was never acknowledged."""
    obsolete_segments: list[str]
    """Names of old segments that a snapshot covers, but whose deletion was interrupted by a crash."""


def read_log(disk: Disk, keys: Keyring, identity: RaftIdentity) -> RecoveredLog:
    """Read and verify the whole write-ahead log.

    Raises StackdError with raft.log.missing, .missing_segment, .damaged or raft.file.*, or OSError on a read error.
    """
    numbers = sorted(int(match[1]) for name in disk.names() if (match := _NAME.fullmatch(name)))
    if not numbers:
        raise StackdError("raft.log.missing", f"no Raft log found in {disk.path_of('')}", hint=RESTORE_HINT)
    first = _first_contiguous_segment(numbers)
    recovery = _Recovery(disk, keys, identity)
    for number in range(first, numbers[-1] + 1):
        recovery.read(Segment(number), is_last=number == numbers[-1])
    recovery.check_reaches_snapshot()
    entries = [entry for entry in recovery.entries if entry.index > recovery.state.snapshot.index]
    return RecoveredLog(
        state=recovery.state,
        entries=entries,
        memberships={
            entry.index: recovery.memberships[entry.index] for entry in entries if entry.index in recovery.memberships
        },
        segments=recovery.segments,
        sealer=recovery.sealer,
        valid_bytes=recovery.valid_bytes,
        obsolete_segments=[Segment(number).name for number in numbers if number < first],
    )


def _first_contiguous_segment(numbers: list[int]) -> int:
    """Return the first number of the last gapless run in the sorted WAL segment `numbers`. Segments before a gap are left over
    from an interrupted deletion.
    """
    first = numbers[-1]
    for number in reversed(numbers[:-1]):
        if number != first - 1:
            break
        first = number
    return first


class _Recovery:
    """Replays WAL segments in order to rebuild the log state."""

    def __init__(self, disk: Disk, keys: Keyring, identity: RaftIdentity) -> None:
        self._disk = disk
        self._keys = keys
        self._identity = identity
        self.state = LogState()
        self.entries: list[Entry] = []
        self.memberships: dict[int, bytes] = {}
        self.segments: list[Segment] = []
        self.sealer = keys.current
        self.valid_bytes = 0
        self._first_start = 0

    def read(self, segment: Segment, *, is_last: bool) -> None:
        """Read every record of a write-ahead log segment, and replay it into the recovered log state."""
        path = self._disk.path_of(segment.name)
        data = self._disk.read(segment.name)
        header = read_header(path, data, LOG_MAGIC)
        self.sealer = check_owner(path, header, self._identity, self._keys)
        if header.number != segment.number:
            raise _damaged_error(path, 0, f"the file header has the wrong segment number {header.number}")
        codec = RecordCodec(header, self.sealer)
        offset = HEADER_BYTES
        while offset < len(data) or offset == HEADER_BYTES:
            decoded = codec.decode(data, offset)
            if decoded is None:
                # The START record is synced before the segment is renamed into place, so it cannot be torn.
                if not is_last or offset == HEADER_BYTES or codec.was_synced(data, offset):
                    raise _damaged_error(path, offset, "invalid record")
                break
            try:
                self._replay(decoded.record, segment, opens_log=not self.segments and offset == HEADER_BYTES)
            except (ValueError, msgspec.DecodeError) as exc:
                raise _damaged_error(path, offset, str(exc)) from exc
            offset = decoded.end
        self.segments.append(segment)
        self.valid_bytes = offset

    def check_reaches_snapshot(self) -> None:
        """Check that no Raft entries are missing between the snapshot (or index 0) and the first WAL segment. Raises
        StackdError("raft.log.missing_segment").
        """
        if self._first_start > self.state.snapshot.index:
            missing = Segment(self.segments[0].number - 1)
            detail = f"log segment {self._disk.path_of(missing.name)} is missing, and no snapshot covers its entries"
            raise StackdError("raft.log.missing_segment", detail, hint=RESTORE_HINT)

    def _replay(self, record: FileRecord, segment: Segment, *, opens_log: bool) -> None:
        if opens_log:
            if record.kind is not Kind.START:
                raise ValueError("the segment does not begin with a START record")
            self.state = LogState.from_start_record(record)
            self._first_start = record.index
        else:
            self.state.apply(record)
        segment.track(record)
        if record.kind is Kind.ENTRY:
            self.entries.append(Entry(record.index, record.term, record.body))
        elif record.kind is Kind.MEMBERS:
            self.entries.append(Entry(record.index, record.term, b""))
            self.memberships[record.index] = record.body
        elif record.kind is Kind.TRUNCATE:
            while self.entries and self.entries[-1].index >= record.index:
                self.memberships.pop(self.entries.pop().index, None)
        elif record.kind is Kind.SNAPSHOT and self.state.last.index == record.index:
            self.entries.clear()


def _damaged_error(path: str, offset: int, detail: str) -> StackdError:
    return StackdError("raft.log.damaged", f"{path} is damaged at byte {offset}: {detail}", hint=RESTORE_HINT)
