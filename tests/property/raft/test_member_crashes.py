"""Property test: after a crash at any point, a Raft member recovers every acknowledged entry from its snapshot and log."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass, field

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from stackd.raft.consensus import SnapshotView
from tests.support.builders.raft import a_disk_with_a_log, a_member
from tests.support.raft.memory_disk import Crash, MemoryDisk, Step

pytestmark = pytest.mark.slow

Proposals = int
"""A test step: the number of concurrent proposals, or 0 to take a snapshot."""


@dataclass
class MemberRun:
    """One run of a member: its proposals in order, and the number of disk operations at each acknowledgement."""

    disk: MemoryDisk
    proposed: list[bytes] = field(default_factory=list)
    acknowledged_at: list[int] = field(default_factory=list)

    def acknowledged_before(self, operations: int) -> int:
        return sum(length <= operations for length in self.acknowledged_at)


async def run_steps(member_run: MemberRun, steps: list[Proposals]) -> None:
    member = a_member(member_run.disk, segment_bytes=700)
    await member.start()
    for count in steps:
        if count:
            await asyncio.gather(*(propose(member_run, member.propose) for _ in range(count)))
        else:
            content = msgspec.msgpack.encode(member_run.proposed)
            index = await member.read_barrier()
            await member.take_snapshot(SnapshotView(index, lambda content=content: iter([content[:5], content[5:]])))
    await member.close()


async def propose(member_run: MemberRun, to: object) -> None:
    assert callable(to)
    data = b"%d" % len(member_run.proposed) + b"x" * 90
    member_run.proposed.append(data)
    await to(data, 1)
    member_run.acknowledged_at.append(len(member_run.disk.journal))


async def recovered_data(disk: MemoryDisk) -> list[bytes]:
    """Start a member on `disk` and return the data recovered from its snapshot and log."""
    member = a_member(disk)
    snapshot = await member.start()
    have = msgspec.msgpack.decode(snapshot, type=list[bytes]) if snapshot else []
    await member.close()
    return have + [entry.data async for entry in member.committed() if entry.data]


def crashes(journal: list) -> Iterator[MemoryDisk]:  # type: ignore[type-arg]
    yield MemoryDisk.after_crash(journal, Crash(keep_unsynced=True))
    yield MemoryDisk.after_crash(journal, Crash(keep_unsynced=False))
    if journal[-1].step is Step.WRITE:
        yield MemoryDisk.after_crash(journal, Crash(torn=len(journal[-1].data) // 2, tail=bytes(30)))


@settings(max_examples=15, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(st.lists(st.sampled_from([0, 0, 1, 1, 3, 8]), min_size=1, max_size=7))
def test_raft_member_recovers_all_acknowledged_entries_after_a_crash_at_any_write(steps: list[Proposals]) -> None:
    member_run = MemberRun(a_disk_with_a_log())
    created = len(member_run.disk.journal)

    async def scenario() -> None:
        await run_steps(member_run, steps)
        for operations in range(created, len(member_run.disk.journal) + 1):
            for crashed in crashes(member_run.disk.journal[:operations]):
                have = await recovered_data(crashed)
                assert have == member_run.proposed[: len(have)]
                assert len(have) >= member_run.acknowledged_before(operations)

    asyncio.run(scenario())
