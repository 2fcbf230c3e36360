"""A leader whose disk is too full hands over, but only to a manager that is clearly better off."""

import asyncio
from dataclasses import replace as replace_member

import pytest
from msgspec.structs import replace

from stackd.base.errors import Unavailable
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values import NodeState, Role
from stackd.engine.state.values.disks import DiskUsage
from stackd.manager.cluster.disk_handover import RETRY_SECONDS, DiskHandover
from stackd.raft.consensus import Member
from tests.support.builders.engine import ToyCluster
from tests.support.simulator.loop import run

GIB = 1 << 30


def a_disk(free_gib, inodes_percent=0):
    free = int(free_gib * GIB)
    return DiskUsage(path="/data", used_bytes=100 * GIB - free, free_bytes=free, inodes_percent=inodes_percent)


class Managers:
    """Managers with disks of 100 GiB, of which they have reported `free_gib`. A fetch has failed, and node1 leads."""

    def __init__(self, *free_gib, error_code="source.git.no_space"):
        self.cluster = ToyCluster(len(free_gib))
        self.disks = {f"node{number}": a_disk(free) for number, free in enumerate(free_gib, 1)}
        self.leader = "node1"
        self.raft_fields = {}
        self.attempts = []
        for node, disk in self.disks.items():
            self.change_node(node, role=Role.MANAGER)
            self.report(node, disk)
        self.cluster.put(SourceStatus(name="shop", at=self.cluster.now, error_code=error_code))

    def change_node(self, node, **fields):
        self.cluster.put(replace(self.cluster.view.nodes.get(node), **fields))

    def change_status(self, node, **fields):
        self.cluster.put(replace(self.cluster.view.node_statuses.get(node), **fields))

    def report(self, node, *disks):
        self.change_status(node, description=replace(self.cluster.view.node_statuses.get(node).description, disks=disks))

    async def members(self):
        members = [Member(node, "", True, node == self.leader, is_connected=True, is_up_to_date=True) for node in self.disks]
        return [replace_member(member, **self.raft_fields.get(member.node, {})) for member in members]

    async def transfer_leadership(self, to):
        self.attempts.append(to)
        self.leader = to

    async def reconcile(self):
        await DiskHandover(self.leader, lambda: self.cluster.view, self, lambda: [self.disks[self.leader]]).reconcile()

    def handovers(self):
        for _ in range(5):
            asyncio.run(self.reconcile())
        return self.attempts


@pytest.mark.parametrize(
    ("free_gib", "handovers"),
    [
        pytest.param((0, 30, 60), ["node3"], id="the most room wins, and stays although the error is still stored"),
        pytest.param((0, 3, 0), ["node2"], id="a large disk has room at 97%"),
        pytest.param((0, 0, 0), [], id="all are full"),
        pytest.param((0, 0.9, 0.9), [], id="the others may have filled up since their reports"),
        pytest.param((3, 5, 6), [], id="all are short"),
        pytest.param((0,), [], id="the only manager"),
        pytest.param((30, 90, 90), [], id="the error is from an earlier leader"),
    ],
)
def test_leader_that_cannot_fetch_hands_over_at_most_once(free_gib, handovers):
    assert Managers(*free_gib).handovers() == handovers


def test_nearly_full_leader_stays_until_something_fails():
    managers = Managers(1, 50, error_code="source.git.failed")
    assert managers.handovers() == []
    managers.change_status("node1", is_unhealthy=True)
    assert managers.handovers() == ["node2"]


def test_leader_that_is_unhealthy_for_another_reason_stays():
    managers = Managers(20, 90, error_code="")
    managers.change_status("node1", is_unhealthy=True)
    assert managers.handovers() == []


def test_leader_without_inodes_hands_over_to_a_manager_with_less_space():
    managers = Managers(80, 20)
    managers.disks["node1"] = a_disk(80, inodes_percent=100)
    assert managers.handovers() == ["node2"]


@pytest.mark.parametrize(
    "spoil",
    [
        lambda managers: managers.raft_fields.update(node3={"is_up_to_date": False}),
        lambda managers: managers.raft_fields.update(node3={"is_connected": False}),
        lambda managers: managers.raft_fields.update(node3={"is_voter": False}),
        lambda managers: managers.change_node("node3", role=Role.WORKER),
        lambda managers: managers.change_status("node3", is_unhealthy=True),
        lambda managers: managers.change_status("node3", state=NodeState.DOWN),
        lambda managers: managers.report("node3"),
        lambda managers: managers.report("node3", a_disk(60), a_disk(0)),
        lambda managers: managers.report("node3", a_disk(60, inodes_percent=96)),
    ],
    ids=["behind", "disconnected", "learner", "demoted", "unhealthy", "down", "unmeasured", "second disk", "inodes"],
)
def test_roomiest_manager_is_passed_over_if_it_is_unfit(spoil):
    managers = Managers(0, 30, 60)
    spoil(managers)
    assert managers.handovers() == ["node2"]


def test_failed_handover_is_followed_by_a_pause_because_each_attempt_blocks_changes():
    managers = Managers(0, 30)

    async def fail(_to):
        raise Unavailable("raft.transfer.failed", "timed out")

    async def main():
        began = asyncio.get_running_loop().time()
        await managers.reconcile()
        assert asyncio.get_running_loop().time() - began >= RETRY_SECONDS

    managers.transfer_leadership = fail
    run(main())
