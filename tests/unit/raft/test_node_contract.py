"""Runs the `Consensus` contract tests on real Raft nodes in virtual time, alone and as the leader of three."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from stackd.raft.consensus import Consensus
from tests.support.raft.ensemble import EnsembleTiming
from tests.support.raft.node_ensemble import NodeEnsemble, NodeMember
from tests.support.simulator.loop import run
from tests.unit.raft.consensus_contract import ConsensusContract, SingleMemberContract, next_term


class OnNodes(ConsensusContract):
    """The consensus contract tests, run against node m1."""

    def run(self, scenario: Callable[[object], Awaitable[None]]) -> None:
        run(self._run_scenario(scenario))

    def new_member(self, storage: object) -> NodeMember:
        assert isinstance(storage, NodeEnsemble)
        return storage.member("m1")


class TestNodeAlone(OnNodes, SingleMemberContract):
    def storage(self) -> NodeEnsemble:
        return NodeEnsemble(["m1"], random.Random(1), EnsembleTiming())

    def set_full(self, storage: object, full: bool) -> None:
        assert isinstance(storage, NodeEnsemble)
        storage.set_full("m1", full)


class TestNodeAmongThree(OnNodes):
    """The contract tests for the leader of three nodes, whose followers start and stop with it."""

    def storage(self) -> NodeEnsemble:
        return NodeEnsemble(["m1", "m2", "m3"], random.Random(1), EnsembleTiming())

    @asynccontextmanager
    async def running(self, storage: object) -> AsyncIterator[tuple[Consensus, bytes | None, int]]:
        assert isinstance(storage, NodeEnsemble)
        members = [storage.member(name) for name in storage.names]
        snapshots = [await member.start() for member in members]
        storage.campaign("m1")
        try:
            yield members[0], snapshots[0], await next_term(members[0])
        finally:
            for member in members:
                await member.close()
