"""Defects of stock pysyncobj in elections, and proof that stackd's nodes lack them."""

from __future__ import annotations

import pytest

from tests.unit.raft.audit_members import NewCluster, both


@both
def test_only_stock_pysyncobj_counts_a_duplicate_vote_twice(new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = new_cluster(monkeypatch, "ABCDE")
    cluster.campaign("A")
    asked = cluster.deliver_all(lambda flight: flight.kind != "vote")
    assert {flight.receiver for flight in asked} == set("BCDE")
    for _ in range(2):
        cluster.deliver(cluster.granted_vote("B", "A", cluster.term("A")))
    assert cluster.leads("A") == cluster.is_stock


@both
def test_only_stock_pysyncobj_lets_a_candidate_with_an_empty_log_depose_the_leader(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.deliver(cluster.vote_request("C", "A", 99))
    assert cluster.leads("A") != cluster.is_stock


@both
def test_only_stock_pysyncobj_lets_a_partitioned_member_depose_a_healthy_leader(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """C can reach B but not the leader, so it campaigns repeatedly and increments its term each time."""
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.cut("A", "C")
    for _ in range(3):
        cluster.campaign("C")
        cluster.pass_time(2)
    cluster.connect("A", "C")
    term = cluster.term("A")
    cluster.campaign("C")
    cluster.pass_time(2)
    assert (cluster.leads("A") and cluster.term("A") == term) != cluster.is_stock


@both
def test_only_stock_pysyncobj_keeps_leading_long_after_losing_its_quorum(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.isolate("A")
    cluster.pass_time(20)
    assert cluster.leads("A") == cluster.is_stock


@both
def test_only_stock_pysyncobj_ignores_heartbeats_from_a_deposed_leader(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The old leader cannot reach the new one, so only a follower's response can tell it that its term is over."""
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.isolate("A")
    cluster.pass_time(3)
    cluster.elect("B")
    term = cluster.term("B")
    cluster.connect("A", "C")
    cluster.pass_time(2)
    assert (cluster.term("A") < term) == cluster.is_stock


@both
def test_only_stock_pysyncobj_accepts_proposals_during_a_leadership_transfer(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Entries accepted during a transfer either delay the next leader or are lost."""
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    last = cluster.last_index("A")
    cluster.transfer("A", "B")
    cluster.propose("A", b"late")
    cluster.tick("A")
    assert (cluster.last_index("A") > last) == cluster.is_stock
