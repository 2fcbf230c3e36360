"""Contract tests for every `Consensus` implementation. A test class inherits them and defines how to create a member."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from stackd.base.errors import StackdError, Unavailable
from stackd.raft.consensus import Consensus, Leadership, NotLeader, OutcomeUnknown, SnapshotView
from stackd.raft.entry import MAX_ENTRY_BYTES, Entry, StorageFailed

WAIT_SECONDS = 10.0


async def next_role(member: Consensus) -> Leadership:
    async for role in member.leadership():
        return role
    raise AssertionError("leadership() ended without a role")


async def next_term(member: Consensus) -> int:
    """Wait until the member is the leader, and return its term."""
    async for role in member.leadership():
        if role.is_leader:
            return role.term
    raise AssertionError("leadership() ended without a term")


async def take_entries(entries: AsyncIterator[Entry], count: int) -> list[Entry]:
    """Return the next `count` committed entries."""
    async with asyncio.timeout(WAIT_SECONDS):
        return [await anext(entries) for _ in range(count)]


def content(entries: list[Entry]) -> list[bytes]:
    """Return the data of the entries, skipping the no-op entries that start terms."""
    return [entry.data for entry in entries if entry.data]


class ConsensusContract:
    """Contract tests for `Consensus`. Subclasses override `storage` and `new_member`."""

    def storage(self) -> object:
        """Return empty storage that persists across member restarts."""
        raise AssertionError("to be overridden")

    def new_member(self, storage: object) -> Consensus:
        """Return an unstarted member that uses `storage`."""
        raise AssertionError("to be overridden")

    @asynccontextmanager
    async def running(self, storage: object) -> AsyncIterator[tuple[Consensus, bytes | None, int]]:
        """Start a member, and yield it with its snapshot content and term."""
        member = self.new_member(storage)
        snapshot = await member.start()
        try:
            async with asyncio.timeout(WAIT_SECONDS):
                yield member, snapshot, (await next_role(member)).term
        finally:
            await member.close()

    def run(self, scenario: Callable[[object], Awaitable[None]]) -> None:
        asyncio.run(self._run_scenario(scenario))

    async def _run_scenario(self, scenario: Callable[[object], Awaitable[None]]) -> None:
        await scenario(self.storage())

    def test_started_member_becomes_leader_and_commits_a_no_op_entry(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, snapshot, term):
                assert snapshot is None
                assert await next_role(member) == Leadership(term, is_leader=True)
                assert await take_entries(member.committed(), 1) == [Entry(1, term, b"")]

        self.run(scenario)

    def test_proposals_are_committed_in_index_order(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                committed = member.committed()
                indexes = [await member.propose(data, term) for data in (b"a", b"b", b"c")]
                entries = await take_entries(committed, 4)
                assert indexes == [2, 3, 4]
                assert [(entry.index, entry.data) for entry in entries] == [(1, b""), (2, b"a"), (3, b"b"), (4, b"c")]

        self.run(scenario)

    def test_concurrent_proposals_get_distinct_indexes(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                proposed = [b"%d" % number for number in range(200)]
                indexes = await asyncio.gather(*(member.propose(data, term) for data in proposed))
                entries = await take_entries(member.committed(), 201)
                by_index = {entry.index: entry.data for entry in entries}
                assert [entry.index for entry in entries] == list(range(1, 202))
                assert [by_index[index] for index in indexes] == proposed

        self.run(scenario)

    def test_proposal_for_another_term_raises_not_leader(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                for other in (term - 1, term + 1):
                    with pytest.raises(NotLeader):
                        await member.propose(b"late", other)
                assert await member.read_barrier() == 1

        self.run(scenario)

    def test_propose_accepts_an_entry_at_the_size_limit_and_rejects_a_larger_one(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                with pytest.raises(StackdError) as refused:
                    await member.propose(b"x" * (MAX_ENTRY_BYTES + 1), term)
                assert refused.value.code == "raft.entry.too_large"
                assert await member.propose(b"x" * MAX_ENTRY_BYTES, term) == 2

        self.run(scenario)

    def test_linearizable_read_index_covers_every_acknowledged_raft_write(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                index = await member.propose(b"a", term)
                assert await member.read_barrier() >= index

        self.run(scenario)

    def test_restarted_member_replays_all_entries_and_starts_a_higher_term(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, first_term):
                for data in (b"a", b"b"):
                    await member.propose(data, first_term)
            async with self.running(storage) as (member, snapshot, term):
                entries = await take_entries(member.committed(), 4)
                assert snapshot is None
                assert term > first_term
                assert content(entries) == [b"a", b"b"]
                assert entries[-1] == Entry(4, term, b"")

        self.run(scenario)

    def test_restarted_member_returns_the_snapshot_and_replays_later_entries(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                for data in (b"a", b"b", b"c"):
                    await member.propose(data, term)
                await member.take_snapshot(SnapshotView(3, lambda: iter([b"a", b"b"])))
                await member.propose(b"d", term)
            async with self.running(storage) as (member, snapshot, _):
                assert snapshot == b"ab"
                entries = await take_entries(member.committed(), 3)
                assert [entry.index for entry in entries] == [4, 5, 6]
                assert content(entries) == [b"c", b"d"]

        self.run(scenario)

    def test_take_snapshot_does_not_replace_a_newer_snapshot(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                for data in (b"a", b"b"):
                    await member.propose(data, term)
                await member.take_snapshot(SnapshotView(3, lambda: iter([b"new"])))
                await member.take_snapshot(SnapshotView(2, lambda: iter([b"old"])))
            async with self.running(storage) as (_, snapshot, _):
                assert snapshot == b"new"

        self.run(scenario)

    def test_cancelling_a_proposal_does_not_affect_later_proposals(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                cancelled = asyncio.ensure_future(member.propose(b"cancelled", term))
                await asyncio.sleep(0)
                cancelled.cancel()
                index = await member.propose(b"kept", term)
                entries = await take_entries(member.committed(), index)
                assert entries[-1].data == b"kept"

        self.run(scenario)

    def test_closing_a_raft_member_ends_its_commit_and_leadership_streams_and_rejects_proposals(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                roles, entries = member.leadership(), member.committed()
                await anext(roles)
            assert [role async for role in roles] == []
            assert len([entry async for entry in entries]) == 1
            with pytest.raises(Unavailable):
                await member.propose(b"late", term)

        self.run(scenario)

    def test_proposal_pending_at_close_is_either_durable_or_not_acknowledged(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                proposal = asyncio.ensure_future(member.propose(b"a", term))
                await asyncio.sleep(0)
            try:
                acknowledged = [b"a"] if await proposal else []
            except OutcomeUnknown, Unavailable:
                acknowledged = []
            async with self.running(storage) as (member, _, _):
                replayed = await take_entries(member.committed(), await member.read_barrier())
                assert content(replayed)[: len(acknowledged)] == acknowledged

        self.run(scenario)


class SingleMemberContract(ConsensusContract):
    """Additional contract tests for a single-member cluster, where no other member can take over from a full disk."""

    def set_full(self, storage: object, full: bool) -> None:
        """Make every write to `storage` fail, or succeed again."""
        raise AssertionError("to be overridden")

    def test_member_rejects_proposals_on_a_full_disk_and_resumes_when_space_is_freed(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                await member.propose(b"a", term)
                self.set_full(storage, True)
                with pytest.raises(StorageFailed):
                    await member.propose(b"lost", term)
                with pytest.raises(StorageFailed):
                    await member.take_snapshot(SnapshotView(2, lambda: iter([b"lost"])))
                self.set_full(storage, False)
                assert await member.propose(b"b", term) == 3
            async with self.running(storage) as (member, snapshot, _):
                assert snapshot is None
                assert content(await take_entries(member.committed(), 4)) == [b"a", b"b"]

        self.run(scenario)

    def test_member_started_on_a_full_disk_replays_its_log_and_leads_once_space_is_freed(self) -> None:
        async def scenario(storage: object) -> None:
            async with self.running(storage) as (member, _, term):
                await member.propose(b"a", term)
            self.set_full(storage, True)
            async with self.running(storage) as (member, _, _):
                assert content(await take_entries(member.committed(), 2)) == [b"a"]
                assert not (await next_role(member)).is_leader
                for refused in (member.propose(b"lost", term + 1), member.read_barrier()):
                    with pytest.raises(StorageFailed):
                        await refused
                self.set_full(storage, False)
                term = await next_term(member)
                assert await member.propose(b"b", term) == 4
            async with self.running(storage) as (member, _, _):
                assert content(await take_entries(member.committed(), 4)) == [b"a", b"b"]

        self.run(scenario)
