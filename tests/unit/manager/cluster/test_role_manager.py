"""Tests that the role manager raises the cluster's feature level to the level that Raft reports."""

from __future__ import annotations

import asyncio

from stackd.base.ids import NodeId
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.engine.admit.inputs import Input, Reply
from stackd.manager.cluster.role_manager import RoleManager
from stackd.manager.core.peers import ManagerPeers
from stackd.raft.consensus import Member
from tests.support.builders.engine import ToyCluster


class FakeConsensus:
    """Fake single-member Raft cluster with a settable feature level."""

    known_leader = "manager1"

    def __init__(self) -> None:
        self.level = OLDEST_LEVEL
        self.epoch = 0

    def feature_level(self) -> int:
        return self.level

    async def members(self) -> tuple[Member, ...]:
        return (Member(node="manager1", address="", is_voter=True, is_leader=True, is_connected=True),)


def test_cluster_feature_level_is_raised_to_the_level_that_all_raft_members_support() -> None:
    cluster, consensus = ToyCluster(level=OLDEST_LEVEL), FakeConsensus()

    async def submit(command: Input) -> Reply:
        return cluster.submit(command)

    roles = RoleManager(lambda: cluster.view, submit, consensus, ManagerPeers(NodeId("manager1"), consensus))
    asyncio.run(roles.reconcile())
    assert cluster.view.cluster.feature_level == OLDEST_LEVEL
    consensus.level = FEATURE_LEVEL
    asyncio.run(roles.reconcile())
    assert cluster.view.cluster.feature_level == FEATURE_LEVEL
