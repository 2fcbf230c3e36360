"""Test builders for Raft members, logs and in-memory disks."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.levels import FEATURE_LEVEL
from stackd.raft.entry import Entry
from stackd.raft.frame import FileRecord, Kind, RaftIdentity
from stackd.raft.member import ClusterMember
from stackd.raft.membership import Membership
from stackd.raft.recovery import RecoveredLog, read_log
from stackd.raft.settings import Settings
from stackd.raft.wal import SEGMENT_BYTES, WriteAheadLog
from stackd.security.keys import Purpose, RootKey
from tests.support.raft.memory_disk import MemoryDisk

KEY = RootKey(b"k" * 32)
SEALER = KEY.sealer(Purpose.LOG)
US = RaftIdentity(cluster="cluster1", member="member1")


def an_entry(index: int, data: bytes = b"data", term: int = 1) -> FileRecord:
    return FileRecord(Kind.ENTRY, index, term, data)


def a_disk_with_a_log() -> MemoryDisk:
    disk = MemoryDisk()
    WriteAheadLog.create(disk, SEALER, US)
    return disk


def read(disk: MemoryDisk) -> RecoveredLog:
    return read_log(disk, SEALER, US)


def open_log(disk: MemoryDisk, segment_bytes: int = SEGMENT_BYTES) -> WriteAheadLog:
    return WriteAheadLog.resume(disk, SEALER, US, read(disk), segment_bytes=segment_bytes)


def entries_of(records: Sequence[FileRecord]) -> list[Entry]:
    return [Entry(record.index, record.term, record.body) for record in records if record.kind is Kind.ENTRY]


def a_member(disk: MemoryDisk, **settings: int) -> ClusterMember:
    """Return the member of a single-member cluster on `disk`."""
    initial = Membership.sole(US.member).at_level(FEATURE_LEVEL)
    return ClusterMember(disk, SEALER, US, initial=initial, settings=Settings(**settings))  # type: ignore[arg-type]


def last_segment(disk: MemoryDisk) -> str:
    return max(name for name in disk.names() if name.startswith("log-"))
