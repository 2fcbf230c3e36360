"""Tests of the multi-member consensus model: the `Consensus` contract, elections, partitions and crashes."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from stackd.raft.consensus import Consensus, Leadership, NotLeader, OutcomeUnknown
from tests.support.raft.ensemble import Ensemble, EnsembleMember, EnsembleTiming
from tests.support.simulator.loop import run
from tests.unit.raft.consensus_contract import ConsensusContract, SingleMemberContract, content, next_role, take_entries

TIMING = EnsembleTiming(commit_seconds=0.01, lag_seconds=(0.01, 0.2))


def an_ensemble(members: int = 3, seed: int = 1) -> Ensemble:
    return Ensemble([f"m{n}" for n in range(1, members + 1)], random.Random(seed), TIMING)


class OnEnsemble(ConsensusContract):
    """The consensus contract tests, run against member m1 of the model cluster."""

    def run(self, scenario: Callable[[object], Awaitable[None]]) -> None:
        run(self._run_scenario(scenario))

    def new_member(self, storage: object) -> EnsembleMember:
        assert isinstance(storage, Ensemble)
        return storage.member("m1")


class TestEnsembleOfOne(OnEnsemble, SingleMemberContract):
    def storage(self) -> Ensemble:
        return an_ensemble(1)

    def set_full(self, storage: object, full: bool) -> None:
        assert isinstance(storage, Ensemble)
        storage.set_full("m1", full)


class TestLeaderAmongThree(OnEnsemble):
    """The contract tests for the leader of a three-member model, whose followers start and stop with it."""

    def storage(self) -> Ensemble:
        return an_ensemble(3)

    @asynccontextmanager
    async def running(self, storage: object) -> AsyncIterator[tuple[Consensus, bytes | None, int]]:
        assert isinstance(storage, Ensemble)
        others = [storage.member(name) for name in ("m2", "m3")]
        member = self.new_member(storage)
        snapshot = await member.start()
        await others[0].start()
        storage.depose("m1")
        await others[1].start()
        try:
            yield member, snapshot, (await next_role(member)).term
        finally:
            for one in (member, *others):
                await one.close()


async def three() -> tuple[Ensemble, dict[str, EnsembleMember]]:
    """Return a three-member model cluster in which m1 is the leader of term 1."""
    ensemble = an_ensemble()
    members = {name: ensemble.member(name) for name in ensemble.names}
    for member in members.values():
        await member.start()
    ensemble.depose("m1")
    return ensemble, members


def test_consensus_model_elects_one_leader_among_three_members() -> None:
    async def scenario() -> None:
        ensemble = an_ensemble()
        members = [ensemble.member(name) for name in ensemble.names]
        for member in members:
            await member.start()
        assert not any(member.leads for member in members)
        await asyncio.sleep(1)
        assert [member.name for member in members if member.leads] == [ensemble.leader]

    run(scenario())


def test_consensus_model_followers_receive_all_entries_in_order_after_a_delay() -> None:
    async def scenario() -> None:
        _, members = await three()
        for data in (b"a", b"b", b"c"):
            await members["m1"].propose(data, 1)
        assert members["m2"].delivered < 4
        assert content(await take_entries(members["m2"].committed(), 4)) == [b"a", b"b", b"c"]

    run(scenario())


def test_consensus_model_elects_a_new_leader_after_the_leader_crashes() -> None:
    async def scenario() -> None:
        ensemble, members = await three()
        await members["m1"].propose(b"a", 1)
        members["m1"].crash()
        await asyncio.sleep(1)
        assert ensemble.leader != "m1"
        successor = members[ensemble.leader]
        assert content(await take_entries(successor.committed(), 3)) == [b"a"]
        assert await successor.propose(b"b", 2) == 4

    run(scenario())


def test_consensus_model_partitioned_leader_commits_nothing_and_steps_down() -> None:
    async def scenario() -> None:
        ensemble, members = await three()
        ensemble.partition("m1")
        with pytest.raises(OutcomeUnknown):
            await members["m1"].propose(b"lost", 1)
        assert not members["m1"].leads
        with pytest.raises(NotLeader):
            await members["m1"].read_barrier()
        await asyncio.sleep(1)
        assert ensemble.leader != "m1"
        ensemble.heal_partition("m1")
        entries = await take_entries(members["m1"].committed(), 2)
        assert content(entries) == []

    run(scenario())


def test_consensus_model_stale_leader_proposal_does_not_block_the_new_leader() -> None:
    async def scenario() -> None:
        ensemble, members = await three()
        ensemble.partition("m1")
        ensemble.depose("m2")
        late = asyncio.ensure_future(members["m1"].propose(b"late", 1))
        await asyncio.sleep(0)
        assert await members["m2"].propose(b"a", 2) == 3
        with pytest.raises(OutcomeUnknown):
            await late

    run(scenario())


def test_simulated_raft_cluster_delays_a_linearizable_read_while_the_leader_is_partitioned() -> None:
    async def scenario() -> None:
        ensemble, members = await three()
        ensemble.partition("m1")
        barrier = asyncio.ensure_future(members["m1"].read_barrier())
        await asyncio.sleep(0.1)
        assert not barrier.done()
        ensemble.heal_partition("m1")
        assert await barrier == 1

    run(scenario())


def test_consensus_model_has_a_leader_only_while_a_majority_is_running() -> None:
    async def scenario() -> None:
        ensemble, members = await three()
        members["m2"].crash()
        members["m3"].crash()
        await asyncio.sleep(2)
        assert not members["m1"].leads
        await ensemble.member("m2").start()
        await asyncio.sleep(2)
        assert ensemble.leader in ("m1", "m2")
        assert ensemble.term == 2

    run(scenario())


def test_consensus_model_may_keep_or_lose_a_crashed_leaders_proposal() -> None:
    async def proposed(seed: int) -> bool:
        ensemble, members = await three()
        ensemble.rng.seed(seed)
        proposal = asyncio.ensure_future(members["m1"].propose(b"a", 1))
        await asyncio.sleep(0)
        members["m1"].crash()
        with pytest.raises(OutcomeUnknown):
            await proposal
        await asyncio.sleep(1)
        return b"a" in [entry.data for entry in ensemble.entries]

    assert {run(proposed(seed)) for seed in range(8)} == {True, False}


def test_consensus_model_notifies_a_deposed_leader() -> None:
    async def scenario() -> None:
        ensemble, members = await three()
        ensemble.depose("m2")
        assert await next_role(members["m1"]) == Leadership(1, is_leader=False)
        assert await next_role(members["m2"]) == Leadership(2, is_leader=True)
        with pytest.raises(NotLeader, match="m2"):
            await members["m1"].propose(b"a", 1)

    run(scenario())


def test_consensus_model_member_restarts_from_its_disk_and_catches_up() -> None:
    async def scenario() -> None:
        ensemble, members = await three()
        await members["m1"].propose(b"a", 1)
        await asyncio.sleep(0.3)
        members["m2"].crash()
        await members["m1"].propose(b"b", 1)
        again = ensemble.member("m2")
        await again.start()
        assert again.delivered == 2
        assert content(await take_entries(again.committed(), 3)) == [b"a", b"b"]

    run(scenario())


def test_simulated_raft_cluster_commits_a_proposal_even_if_the_commit_delay_timer_fires_early() -> None:
    async def scenario() -> None:
        ensemble = an_ensemble(1)
        member = ensemble.member("m1")
        await member.start()
        loop = asyncio.get_running_loop()
        loop.call_at(loop.time() + TIMING.commit_seconds - 2e-10, lambda: None)
        async with asyncio.timeout(1):
            assert await member.propose(b"a", 1) == 2

    run(scenario())
