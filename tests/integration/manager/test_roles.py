"""Tests of node promotion and demotion with real Raft members."""

from __future__ import annotations

import pytest

from stackd.api.cluster import LeaveRequest, MembershipRequest, MoveManagerRequest, UpdateNodeRequest
from stackd.base.errors import Refused
from stackd.engine.state.values import Role
from stackd.manager.auth.issuer import effective_role
from stackd.raft.consensus import NotLeader
from tests.support.fakes.manager_cluster import ANN, Host, ManagerCluster, as_node, play


async def three(hosts: ManagerCluster) -> None:
    await hosts.bootstrap()
    await hosts.join(Role.MANAGER)
    await hosts.join(Role.MANAGER)


async def demote(hosts: ManagerCluster, host: Host) -> None:
    cluster = (await hosts.leader()).manager.cluster
    await cluster.update_node(UpdateNodeRequest(name=host.node_id, role=Role.WORKER), ANN)


async def wait_until_removed(hosts: ManagerCluster, host: Host) -> None:
    """Wait until a manager is removed from Raft, then stop it as its daemon would."""
    assert host.member is not None
    await host.member.wait_failed()
    await host.stop()


def test_joining_managers_become_voters_and_learn_each_others_addresses() -> None:
    async def story(hosts: ManagerCluster) -> None:
        await three(hosts)
        for host in hosts.hosts:
            statuses = host.manager.writer.view.node_statuses.values()
            addresses = {status.manager.address for status in statuses if status.manager is not None}
            assert addresses == {"10.0.0.1:2377", "10.0.0.2:2377", "10.0.0.3:2377"}
            assert {str(address) for address in host.manager.managers.addresses()} == addresses
            assert host.manager.managers.leader == (await hosts.leader()).node_id

    play(story)


def test_promoted_worker_gets_a_manager_certificate_and_becomes_a_voter() -> None:
    async def story(hosts: ManagerCluster) -> None:
        first = await hosts.bootstrap()
        worker = await hosts.join(Role.WORKER)
        assert worker.role is Role.WORKER
        await first.manager.cluster.update_node(UpdateNodeRequest(name="host2", role=Role.MANAGER), ANN)
        await hosts.renew(worker)
        assert worker.role is Role.MANAGER
        await hosts.add_manager(worker)
        await hosts.until(lambda: len(hosts.voters()) == 2)

    play(story)


def test_manager_can_change_its_raft_address_but_a_worker_cannot() -> None:
    async def story(hosts: ManagerCluster) -> None:
        first = await hosts.bootstrap()
        moved = await hosts.join(Role.MANAGER)
        worker = await hosts.join(Role.WORKER)
        cluster, request = first.manager.cluster, MoveManagerRequest(address="10.0.0.9:2377")
        with pytest.raises(Refused) as caught:
            await cluster.move_manager(request, as_node(worker.node_id))
        assert caught.value.code == "api.access.denied"
        await hosts.retry(lambda: cluster.move_manager(request, as_node(moved.node_id)))

        def addresses(host: Host) -> set[str]:
            statuses = host.manager.writer.view.node_statuses.values()
            return {status.manager.address for status in statuses if status.manager is not None}

        await hosts.until(lambda: addresses(first) == addresses(moved) == {"10.0.0.1:2377", "10.0.0.9:2377"})
        assert worker.node_id not in first.manager.consensus.known_addresses

    play(story)


def test_demoted_leader_transfers_leadership_before_it_is_removed() -> None:
    async def story(hosts: ManagerCluster) -> None:
        await three(hosts)
        old = await hosts.leader()
        await demote(hosts, old)
        await wait_until_removed(hosts, old)
        leader = await hosts.leader()
        assert leader is not old
        await hosts.until(lambda: len(hosts.voters()) == 2)
        await hosts.until(lambda: effective_role(leader.manager.writer.view, old.node_id) is Role.WORKER)
        await hosts.renew(old)
        assert old.role is Role.WORKER

    play(story)


def test_demotion_that_would_lose_quorum_is_refused_and_the_manager_keeps_its_role() -> None:
    async def story(hosts: ManagerCluster) -> None:
        await three(hosts)
        leader = await hosts.leader()
        follower, other = (host for host in hosts.hosts if host is not leader)
        hosts.network.isolate(other.node_id)
        await hosts.until(lambda: other.node_id not in hosts.voters_of(leader))
        with pytest.raises(Refused) as caught:
            await demote(hosts, follower)
        assert caught.value.code == "node.demote.quorum"
        assert effective_role(leader.manager.writer.view, follower.node_id) is Role.MANAGER
        await demote(hosts, other)  # the unreachable manager can be demoted
        await hosts.until(lambda: effective_role(leader.manager.writer.view, other.node_id) is Role.WORKER)

    play(story)


def test_only_a_removed_manager_of_the_same_epoch_is_told_to_delete_its_log() -> None:
    async def story(hosts: ManagerCluster) -> None:
        await three(hosts)
        leader = await hosts.leader()
        away = next(host for host in hosts.hosts if host is not leader)

        async def is_removed(epoch: int) -> bool:
            request = MembershipRequest(epoch=epoch)
            return (await leader.manager.cluster.check_membership(request, as_node(away.node_id))).is_removed

        hosts.network.isolate(away.node_id)
        await hosts.until(lambda: away.node_id not in hosts.voters_of(leader))
        assert not await is_removed(0)  # unreachable, but still a member
        await demote(hosts, away)
        await hosts.until(lambda: effective_role(leader.manager.writer.view, away.node_id) is Role.WORKER)
        assert await is_removed(0)
        assert not await is_removed(1)

    play(story)


def test_deposed_leader_does_not_tell_a_manager_to_delete_its_log() -> None:
    async def story(hosts: ManagerCluster) -> None:
        await three(hosts)
        worker = await hosts.join(Role.WORKER)  # the next leader could make it a manager
        leader = await hosts.leader()
        hosts.network.isolate(leader.node_id)
        with pytest.raises(NotLeader):
            await leader.manager.cluster.check_membership(MembershipRequest(epoch=0), as_node(worker.node_id))

    play(story)


def test_the_only_manager_cannot_be_demoted_or_leave() -> None:
    async def story(hosts: ManagerCluster) -> None:
        first = await hosts.bootstrap()
        for attempt in (
            lambda: demote(hosts, first),
            lambda: first.manager.cluster.leave(LeaveRequest(), as_node(first.node_id)),
        ):
            with pytest.raises(Refused) as caught:
                await attempt()
            assert caught.value.code == "node.demote.last"

    play(story)


def test_leaving_manager_is_deleted_after_its_removal_from_raft() -> None:
    async def story(hosts: ManagerCluster) -> None:
        await three(hosts)
        leader = await hosts.leader()
        await leader.manager.cluster.leave(LeaveRequest(), as_node(leader.node_id))
        await wait_until_removed(hosts, leader)
        successor = await hosts.leader()
        await hosts.until(lambda: leader.node_id not in successor.manager.writer.view.nodes)

    play(story)


def test_leaving_worker_is_deleted_immediately() -> None:
    async def story(hosts: ManagerCluster) -> None:
        first = await hosts.bootstrap()
        worker = await hosts.join(Role.WORKER)
        await first.manager.cluster.leave(LeaveRequest(), as_node(worker.node_id))
        assert worker.node_id not in first.manager.writer.view.nodes

    play(story)
