"""Tests of cluster time with wrong wall clocks, and of its behaviour while a fence is pending."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import pairwise

import pytest

from stackd.base.time import HOUR, MINUTE, SECOND, Duration, Instant
from stackd.manager.core.cluster_time import TOLERANCE, ClusterTime, is_fencing
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.support.simulator.loop import VirtualClock, run

WEEK = 7 * 24 * HOUR


class Manager:
    """One manager's clocks. `latest` is the latest entry's time, and `fenced` is True while a fence is pending."""

    def __init__(self) -> None:
        self.clock = VirtualClock()
        self.time = ClusterTime(self.clock)
        self.latest = Instant(0)
        self.fenced = False

    def stamp(self) -> Instant:
        """Return the timestamp for a new entry."""
        self.latest = self.time.now(self.latest, lambda _now: self.fenced)
        return self.latest

    def follow(self, leader: Manager) -> None:
        """Apply the leader's latest entry."""
        self.latest = leader.latest
        self.time.observe(self.latest)

    @property
    def seconds_behind(self) -> float:
        """Return how far the last cluster time is behind the wall clock."""
        return round((self.clock.now() - self.latest) / SECOND, 3)


def play(story: Callable[[], Awaitable[None]]) -> None:
    async def whole() -> None:
        await story()

    run(whole())


async def passed(manager: Manager, seconds: float, looks: int = 1) -> float:
    """Return the cluster time that passes in `seconds` of real time, read in `looks` steps."""
    before = manager.stamp()
    for _ in range(looks):
        await asyncio.sleep(seconds / looks)
        manager.stamp()
    return round((manager.latest - before) / SECOND, 3)


def test_cluster_time_equals_a_correct_wall_clock() -> None:
    async def story() -> None:
        manager = Manager()
        assert manager.stamp() == manager.clock.now()
        await asyncio.sleep(100)
        assert manager.stamp() == manager.clock.now()

    play(story)


@pytest.mark.parametrize("looks", [1, 100])
@pytest.mark.parametrize(("jump", "expected"), [(5 * MINUTE, 15.0), (WEEK, 15.0), (-5 * MINUTE, 5.0), (-WEEK, 5.0)])
def test_cluster_clock_adjusts_to_a_wall_clock_jump_at_half_or_one_and_a_half_speed(
    jump: int, expected: float, looks: int
) -> None:
    async def story() -> None:
        manager = Manager()
        manager.stamp()
        manager.clock.drift = Duration(jump)
        assert await passed(manager, 10.0, looks) == expected
        await asyncio.sleep(3 * abs(jump) / SECOND)
        manager.stamp()
        assert manager.seconds_behind == 0

    play(story)


def test_cluster_time_ignores_a_wall_clock_that_is_slightly_ahead() -> None:
    async def story() -> None:
        manager = Manager()
        manager.stamp()
        manager.clock.drift = TOLERANCE
        assert await passed(manager, 10.0) == 10.0

    play(story)


def test_cluster_time_is_strictly_increasing() -> None:
    async def story() -> None:
        manager = Manager()
        stamps = [manager.stamp()]
        for drift in (-20, 300, -300, 7):
            manager.clock.drift = Duration(drift * SECOND)
            for _ in range(50):
                await asyncio.sleep(0.1)
                stamps.append(manager.stamp())
        assert all(one < other for one, other in pairwise(stamps))

    play(story)


def test_new_leader_continues_from_the_previous_leaders_cluster_time() -> None:
    async def story() -> None:
        first, second = Manager(), Manager()
        second.clock.drift = Duration(HOUR)
        first.stamp()
        second.follow(first)
        stamps = second.latest
        await asyncio.sleep(10)
        assert (second.stamp() - stamps) / SECOND == 15.0

    play(story)


def test_idle_follower_advances_cluster_time_by_its_own_clock() -> None:
    async def story() -> None:
        first, second = Manager(), Manager()
        first.stamp()
        second.follow(first)
        await asyncio.sleep(3 * 24 * 3600)
        second.stamp()
        assert second.seconds_behind == 0

    play(story)


def test_cluster_time_jumps_to_the_wall_clock_only_once_after_a_long_shutdown() -> None:
    async def story() -> None:
        manager = Manager()
        manager.latest = Instant(manager.clock.now() - WEEK)
        assert manager.stamp() == manager.clock.now()
        manager.clock.drift = Duration(WEEK)
        assert await passed(manager, 10.0) == 15.0

    play(story)


def test_manager_started_with_a_slow_wall_clock_follows_a_later_clock_jump_only_gradually() -> None:
    async def story() -> None:
        manager = Manager()
        manager.latest = Instant(manager.clock.now() + MINUTE)
        assert await passed(manager, 10.0) == 5.0
        manager.clock.drift = Duration(HOUR)
        assert await passed(manager, 10.0) == 15.0

    play(story)


def test_cluster_time_never_runs_fast_while_waiting_for_an_unreachable_task_to_stop() -> None:
    async def story() -> None:
        manager = Manager()
        manager.stamp()
        manager.clock.drift = Duration(HOUR)
        manager.fenced = True
        assert await passed(manager, 10.0, looks=7) == 10.0
        manager.fenced = False
        assert await passed(manager, 10.0, looks=7) == 15.0

    play(story)


def test_restarted_clusters_clock_jumps_forward_only_after_unreachable_tasks_must_have_stopped() -> None:
    async def story() -> None:
        manager = Manager()
        manager.latest = Instant(manager.clock.now() - WEEK)
        manager.fenced = True
        assert await passed(manager, 10.0) == 10.0
        manager.fenced = False
        assert manager.stamp() == manager.clock.now()

    play(story)


def test_sleep_until_a_deadline_ends_when_the_cluster_clock_can_first_reach_it() -> None:
    async def story() -> None:
        manager = Manager()
        due = Instant(manager.stamp() + 30 * SECOND)
        assert manager.time.seconds_until(due) == 30.0
        manager.clock.drift = Duration(HOUR)
        await asyncio.sleep(10)
        manager.stamp()
        assert manager.time.seconds_until(due) == 10.0
        await asyncio.sleep(10)
        assert manager.stamp() == due
        assert manager.time.seconds_until(due) == 0.0

    play(story)


def a_node_is_lost(*, fence: bool) -> ToyCluster:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(fence=fence), settings(1))
    cluster.settle()
    assert not is_fencing(cluster.view, cluster.view.now)
    cluster.crash(int(cluster.running()[0].node_id[-1]))
    return cluster


def test_wait_for_a_task_that_must_not_run_twice_lasts_from_node_loss_until_it_must_have_stopped() -> None:
    view = a_node_is_lost(fence=True).view
    assert is_fencing(view, view.now)
    assert is_fencing(view, Instant(view.now + 25 * SECOND))
    assert not is_fencing(view, Instant(view.now + 30 * SECOND))


def test_cluster_clock_does_not_wait_for_unreachable_tasks_that_may_run_twice() -> None:
    view = a_node_is_lost(fence=False).view
    assert not is_fencing(view, view.now)
