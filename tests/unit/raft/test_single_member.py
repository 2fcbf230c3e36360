"""Tests of a single-member `ClusterMember`: the `Consensus` contract, group commit, snapshots and disk failures."""

from __future__ import annotations

import asyncio
import errno

import pytest

from stackd.base.errors import StackdError, Unavailable
from stackd.raft.consensus import Leadership, OutcomeUnknown, SnapshotView
from stackd.raft.entry import StorageFailed
from stackd.raft.member import ClusterMember
from stackd.raft.wal import LogUnusable
from tests.support.builders.raft import a_disk_with_a_log, a_member, last_segment, open_log
from tests.support.raft.memory_disk import MemoryDisk, Operation, Step
from tests.unit.raft.consensus_contract import SingleMemberContract, content, take_entries

pytestmark = pytest.mark.slow


class TestMemberAlone(SingleMemberContract):
    def storage(self) -> MemoryDisk:
        return a_disk_with_a_log()

    def new_member(self, storage: object) -> ClusterMember:
        assert isinstance(storage, MemoryDisk)
        return a_member(storage)

    def set_full(self, storage: object, full: bool) -> None:
        assert isinstance(storage, MemoryDisk)
        storage.capacity_bytes = 0 if full else None


def fail_syncs(operation: Operation) -> None:
    if operation.step is Step.SYNC:
        raise OSError(errno.EIO, "input/output error")


def syncs(disk: MemoryDisk) -> int:
    return sum(operation.step is Step.SYNC for operation in disk.journal)


def test_concurrent_proposals_share_a_wal_sync() -> None:
    async def scenario() -> None:
        disk = a_disk_with_a_log()
        member = a_member(disk)
        await member.start()
        before = syncs(disk)
        await asyncio.gather(*(member.propose(b"%d" % number, 1) for number in range(100)))
        assert syncs(disk) - before < 20
        await member.close()

    asyncio.run(scenario())


def test_proposal_batches_are_limited_by_batch_bytes() -> None:
    async def scenario() -> None:
        disk = a_disk_with_a_log()
        member = a_member(disk, batch_bytes=1000)
        await member.start()
        before = syncs(disk)
        await asyncio.gather(*(member.propose(b"x" * 400, 1) for _ in range(9)))
        assert syncs(disk) - before >= 3
        await member.close()

    asyncio.run(scenario())


def test_member_rejects_proposals_above_the_pending_limit() -> None:
    async def scenario() -> None:
        member = a_member(a_disk_with_a_log(), waiting_proposals=2)
        await member.start()
        results = await asyncio.gather(*(member.propose(b"a", 1) for _ in range(5)), return_exceptions=True)
        refused = [result.code for result in results if isinstance(result, Unavailable)]
        assert refused == ["raft.overloaded"] * 3
        await member.close()

    asyncio.run(scenario())


def test_member_rejects_all_requests_after_a_failed_sync_until_restarted() -> None:
    async def scenario() -> None:
        disk = a_disk_with_a_log()
        member = a_member(disk)
        await member.start()
        await member.propose(b"kept", 1)
        roles = member.leadership()
        await anext(roles)
        disk.fail = fail_syncs
        with pytest.raises(OutcomeUnknown):
            await member.propose(b"unknown", 1)
        disk.fail = lambda operation: None
        assert await anext(roles) == Leadership(1, is_leader=False)
        with pytest.raises(LogUnusable):
            await member.propose(b"refused", 1)
        with pytest.raises(LogUnusable):
            await member.read_barrier()
        await member.close()

        restarted = a_member(disk)
        await restarted.start()
        replayed = content(await take_entries(restarted.committed(), await restarted.read_barrier()))
        assert replayed in ([b"kept"], [b"kept", b"unknown"])
        await restarted.close()

    asyncio.run(scenario())


def test_snapshot_is_due_after_enough_entries_or_bytes() -> None:
    async def scenario() -> None:
        member = a_member(a_disk_with_a_log(), snapshot_entries=5, snapshot_bytes=10_000)
        await member.start()
        for _ in range(3):
            await member.propose(b"small", 1)
        assert not member.snapshot_due()
        await member.propose(b"small", 1)
        assert member.snapshot_due()
        await member.take_snapshot(SnapshotView(5, lambda: iter([b"state"])))
        assert not member.snapshot_due()
        await member.propose(b"x" * 10_000, 1)
        assert member.snapshot_due()
        await member.close()

    asyncio.run(scenario())


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("state_kb", "due_kb"), [(1, 20), (50, 50), (200, 80)])
def test_snapshot_is_due_when_the_log_reaches_the_size_of_the_previous_snapshot_within_bounds(
    state_kb: int, due_kb: int, restarts: bool
) -> None:
    async def scenario() -> None:
        disk, bounds = a_disk_with_a_log(), {"min_snapshot_bytes": 20_000, "snapshot_bytes": 80_000}
        member = a_member(disk, **bounds)
        await member.start()
        await member.take_snapshot(SnapshotView(1, lambda: iter([bytes(state_kb * 1000)])))
        if restarts:
            await member.close()
            member = a_member(disk, **bounds)
            await member.start()
        written_kb = 0
        while not member.snapshot_due():
            await member.propose(bytes(10_000), member.log_position.term)
            written_kb += 10
        await member.close()
        assert written_kb == due_kb

    asyncio.run(scenario())


def test_failed_snapshot_is_retried_only_after_a_delay() -> None:
    async def scenario() -> None:
        disk = a_disk_with_a_log()
        member = a_member(disk, snapshot_entries=1, snapshot_retry_entries=3)
        await member.start()
        disk.capacity_bytes = 0
        with pytest.raises(StorageFailed):
            await member.take_snapshot(SnapshotView(1, lambda: iter([b"state"])))
        disk.capacity_bytes = None
        due = []
        for _ in range(4):
            due.append(member.snapshot_due())
            await member.propose(b"a", 1)
        assert due == [False, False, False, True]
        await member.close()

    asyncio.run(scenario())


def test_member_accepts_proposals_while_writing_a_snapshot() -> None:
    async def scenario() -> None:
        disk = a_disk_with_a_log()
        member = a_member(disk)
        await member.start()
        loop, proposed = asyncio.get_running_loop(), []

        def chunks() -> list[bytes]:
            index = asyncio.run_coroutine_threadsafe(member.propose(b"meanwhile", 1), loop)
            proposed.append(index.result(timeout=10))
            return [b"state"]

        await member.take_snapshot(SnapshotView(1, chunks))
        assert proposed == [2]
        await member.close()
        restarted = a_member(disk)
        assert await restarted.start() == b"state"
        assert content(await take_entries(restarted.committed(), 2)) == [b"meanwhile"]
        await restarted.close()

    asyncio.run(scenario())


def test_snapshot_removes_the_previous_snapshot_and_covered_segments() -> None:
    async def scenario() -> None:
        disk = a_disk_with_a_log()
        member = a_member(disk, segment_bytes=500)
        await member.start()
        for number in range(2, 40):
            await member.propose(b"x" * 100, 1)
            if number % 10 == 0:
                await member.take_snapshot(SnapshotView(number, lambda: iter([b"state"])))
        snapshots = [name for name in disk.names() if name.startswith("snapshot-")]
        segments = [name for name in disk.names() if name.startswith("log-")]
        assert snapshots == ["snapshot-0000000000000030"]
        assert len(segments) <= 6
        await member.close()

    asyncio.run(scenario())


def start_and_close(disk: MemoryDisk) -> None:
    async def scenario() -> None:
        member = a_member(disk)
        await member.start()
        await member.close()

    asyncio.run(scenario())


def a_disk_with_a_snapshot() -> MemoryDisk:
    async def scenario() -> MemoryDisk:
        disk = a_disk_with_a_log()
        member = a_member(disk)
        await member.start()
        await member.propose(b"a", 1)
        await member.take_snapshot(SnapshotView(2, lambda: iter([b"state"])))
        await member.close()
        return disk

    return asyncio.run(scenario())


def start_error_code(disk: MemoryDisk) -> str:
    """Return the error code of a failed member start, after checking that the disk is unchanged."""
    before = {name: disk.read(name) for name in disk.names()}
    with pytest.raises(StackdError) as refused:
        start_and_close(disk)
    assert {name: disk.read(name) for name in disk.names()} == before
    return refused.value.code


def test_member_refuses_to_start_when_its_snapshot_is_missing() -> None:
    disk = a_disk_with_a_snapshot()
    disk.remove("snapshot-0000000000000002")
    assert start_error_code(disk) == "raft.snapshot.missing"


def test_member_refuses_to_start_when_the_log_ends_before_the_snapshot() -> None:
    disk = a_disk_with_a_snapshot()
    disk.overwrite(last_segment(disk), a_disk_with_a_log().read("log-0000000000000001"))
    assert start_error_code(disk) == "raft.log.behind_snapshot"


def test_member_refuses_to_start_when_any_snapshot_byte_is_corrupt() -> None:
    disk = a_disk_with_a_snapshot()
    name = "snapshot-0000000000000002"
    whole = disk.read(name)
    for at in range(len(whole)):
        disk.overwrite(name, whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        assert start_error_code(disk).startswith(("raft.snapshot.damaged", "raft.file."))
    for size in range(len(whole)):
        disk.overwrite(name, whole[:size])
        assert start_error_code(disk).startswith(("raft.snapshot.damaged", "raft.file."))


def test_member_start_removes_temporary_files_left_by_a_crash() -> None:
    disk = a_disk_with_a_snapshot()
    disk.create("snapshot-0000000000000009.tmp")
    disk.create("log-0000000000000002.tmp")
    start_and_close(disk)
    assert not [name for name in disk.names() if name.endswith(".tmp")]


def test_member_starts_a_new_term_on_each_of_many_restarts() -> None:
    disk = a_disk_with_a_log()
    for _ in range(20):
        start_and_close(disk)
    assert open_log(disk).state.term == 20
