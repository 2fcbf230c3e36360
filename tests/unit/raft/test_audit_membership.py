"""Defects of stock pysyncobj in membership changes, and proof that stackd's nodes lack them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.unit.raft.audit_members import NewCluster, both
from tests.unit.raft.audit_ours import HardenedCluster


@both
def test_only_stock_pysyncobj_allows_several_uncommitted_membership_changes(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    committed = cluster.commit_index("A")
    for name in "DEFG":
        cluster.add_member("A", name)
    for _ in range(2):
        cluster.tick("A")
    assert cluster.commit_index("A") == committed
    assert (len(cluster.voters("A")) > 4) == cluster.is_stock


@both
def test_only_stock_pysyncobj_adds_a_member_at_a_followers_request(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.deliver(cluster.request_to_add("C", "A", "X"))
    cluster.pass_time()
    assert ("X" in cluster.voters("A")) == cluster.is_stock


@both
def test_only_stock_pysyncobj_restores_removed_members_after_a_restart(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Stock pysyncobj uses its initial membership after a restart, until it has replayed every change."""
    cluster = new_cluster(monkeypatch, "ABCD", directory=tmp_path)
    cluster.elect("A")
    cluster.pass_time()
    for name in "DC":
        cluster.remove_member("A", name)
        cluster.pass_time()
    assert cluster.voters("A") == {"A", "B"}
    cluster.restart("A")
    assert (cluster.voters("A") != {"A", "B"}) == cluster.is_stock


@both
def test_only_stock_pysyncobj_gives_no_specific_error_for_removing_the_leader(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both implementations refuse to remove the leader, which has to count the acknowledgements for the change."""
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    itself, stranger = cluster.remove_member("A", "A"), cluster.remove_member("A", "X")
    cluster.pass_time()
    assert (itself.state, stranger.state) == ("failed", "failed")
    assert (itself.why == stranger.why) == cluster.is_stock
    assert cluster.voters("A") == set("ABC")


@both
def test_only_stock_pysyncobj_never_tells_a_former_leader_that_it_was_removed(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.transfer("A", "B")
    cluster.pass_time()
    assert cluster.leads("B")
    cluster.remove_member("B", "A")
    cluster.pass_time()
    assert cluster.voters("B") == {"B", "C"}
    assert ("A" in cluster.voters("A")) == cluster.is_stock


def test_removed_raft_node_stops_with_a_member_removed_error(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = HardenedCluster(monkeypatch)
    cluster.elect("B")
    cluster.pass_time()
    cluster.remove_member("B", "A")
    cluster.pass_time(10)
    failure = cluster.node("A").failure
    assert failure is not None
    assert failure.code == "raft.member.removed"
