"""Tests of opt-in rebalancing, which moves a few tasks at a time without downtime."""

from __future__ import annotations

from collections import Counter

from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import Applied, Rejected, UpdateCluster
from stackd.spec.stack import Resources
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, on, settings

A_WHILE = 31 * SECOND


def a_cluster(replicas: int = 6, tasks: int = 1, **spec: object) -> ToyCluster:
    """Return a one-node cluster that runs all replicas and rebalances at most `tasks` tasks at a time."""
    cluster = ToyCluster(nodes=1)
    cluster.submit(UpdateCluster(principal=TEST_USER, rebalance_tasks=tasks))
    cluster.run(a_spec(**spec), settings(replicas))
    cluster.settle()
    return cluster


def per_node(cluster: ToyCluster) -> Counter[str]:
    return Counter(task.node_id for task in cluster.running())


def wait_a_while(cluster: ToyCluster) -> None:
    cluster.now = Instant(cluster.now + A_WHILE)
    cluster.round()


def test_rebalancing_moves_tasks_to_a_new_node_after_a_delay() -> None:
    cluster = a_cluster()
    cluster.join(2)
    cluster.rounds(20)
    assert per_node(cluster) == {"node1": 6}
    wait_a_while(cluster)
    cluster.until(lambda: per_node(cluster) == {"node1": 3, "node2": 3})
    cluster.settle()


def test_rebalancing_moves_nothing_until_enabled() -> None:
    cluster = a_cluster(tasks=0)
    cluster.join(2)
    wait_a_while(cluster)
    cluster.rounds(20)
    assert per_node(cluster) == {"node1": 6}
    cluster.submit(UpdateCluster(principal=TEST_USER, rebalance_tasks=1))
    cluster.until(lambda: per_node(cluster) == {"node1": 3, "node2": 3})


def test_rebalancing_stops_no_task_before_its_replacement_runs() -> None:
    cluster = a_cluster()
    cluster.join(2)
    wait_a_while(cluster)
    lowest = 6
    for _ in range(60):
        cluster.round()
        lowest = min(lowest, len(cluster.running()))
    assert lowest == 6
    assert per_node(cluster) == {"node1": 3, "node2": 3}


def test_rebalancing_limits_concurrent_moves() -> None:
    cluster = a_cluster(replicas=9)
    for number in (2, 3):
        cluster.join(number)
    wait_a_while(cluster)
    for _ in range(80):
        assert len([task for task in cluster.live() if task.replaces]) <= 1
        cluster.round()
    assert set(per_node(cluster).values()) == {3}


def test_rebalancing_ignores_a_difference_of_one_task() -> None:
    cluster = a_cluster(replicas=1)
    cluster.join(2)
    wait_a_while(cluster)
    cluster.rounds(20)
    assert len(cluster.tasks()) == 1


def test_rebalancing_respects_placement_constraints() -> None:
    cluster = a_cluster(placement=on("node.hostname == host1"))
    cluster.join(2)
    wait_a_while(cluster)
    cluster.rounds(20)
    assert per_node(cluster) == {"node1": 6}


def test_rebalancing_respects_node_capacity() -> None:
    cluster = a_cluster(reservations=Resources(nano_cpus=10**9))
    cluster.join(2, cpus=1)
    wait_a_while(cluster)
    cluster.rounds(40)
    assert per_node(cluster) == {"node1": 5, "node2": 1}


def test_rebalancing_does_not_retry_a_failed_move_forever() -> None:
    cluster = a_cluster(replicas=2)
    cluster.broken.add("v1")
    cluster.join(2)
    wait_a_while(cluster)
    cluster.rounds(100)
    assert per_node(cluster) == {"node1": 2}
    assert cluster.event_kinds().count("task.rebalanced") <= 2


def test_negative_rebalance_limit_is_rejected() -> None:
    cluster = ToyCluster()
    reply = cluster.submit(UpdateCluster(principal=TEST_USER, rebalance_tasks=-1))
    assert isinstance(reply, Rejected)
    assert reply.code == "cluster.setting"
    assert cluster.submit(UpdateCluster(principal=TEST_USER, history_limit=5)) == Applied(changed=False)
