"""Tests of cluster time with real Raft members whose wall clocks disagree."""

from __future__ import annotations

import time

import pytest

from stackd.api.cluster import UpdateNodeRequest
from stackd.base.time import HOUR, SECOND, Duration
from stackd.engine.state.values import Role
from tests.support.fakes.manager_cluster import ANN, ManagerCluster, play


async def make_an_entry(hosts: ManagerCluster, name: str) -> float:
    """Commit an entry and return its cluster time in seconds."""
    leader = await hosts.leader()
    await hosts.retry(lambda: leader.manager.cluster.update_node(UpdateNodeRequest(name="first", labels={name: "1"}), ANN))
    index = leader.manager.writer.store.index
    await hosts.until(lambda: all(host.manager.writer.store.index >= index for host in hosts.hosts))
    return leader.manager.writer.view.now / SECOND


@pytest.mark.parametrize("off", [HOUR, Duration(-HOUR)])
def test_cluster_clock_does_not_jump_when_a_new_leaders_wall_clock_differs_by_an_hour(off: Duration) -> None:
    async def story(hosts: ManagerCluster) -> None:
        await hosts.bootstrap()
        for _ in range(2):
            await hosts.join(Role.MANAGER)
        began, first = time.monotonic(), await make_an_entry(hosts, "before")
        former = await hosts.leader()
        for host in hosts.hosts:
            host.clock.off = Duration(0) if host is former else off
        assert await hosts.transfer_leadership() is not former
        last = await make_an_entry(hosts, "after")
        assert 0 < last - first < 1.5 * (time.monotonic() - began) + 0.1

    play(story)
