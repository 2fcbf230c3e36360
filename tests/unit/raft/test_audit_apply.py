"""Defects of stock pysyncobj in applying entries and reporting results, and proof that stackd's nodes lack them."""

from __future__ import annotations

import pytest

from tests.unit.raft.audit_cluster import TICK_SECONDS
from tests.unit.raft.audit_members import NewCluster, both
from tests.unit.raft.audit_ours import HardenedCluster
from tests.unit.raft.audit_stock import EarlyValues, StockCluster


@both
def test_only_stock_pysyncobj_reapplies_an_entry_when_its_callback_raises(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch, "A")
    cluster.elect("A")
    cluster.pass_time(2)
    raised = []

    def raise_once() -> None:
        if not raised:
            raised.append(True)
            raise ValueError("the proposer's own mistake")

    cluster.propose("A", b"once", raise_once)
    cluster.pass_time()
    assert raised
    assert (cluster.applied("A").count(b"once") > 1) == cluster.is_stock


@both
def test_only_stock_pysyncobj_stalls_forever_on_an_entry_that_fails_to_apply(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch, "A")
    cluster.elect("A")
    cluster.pass_time(2)
    cluster.poison(b"bad")
    cluster.propose("A", b"bad")
    cluster.propose("A", b"good")
    cluster.pass_time(10)
    assert (b"good" not in cluster.applied("A")) == cluster.is_stock


@both
def test_only_stock_pysyncobj_leaves_proposals_pending_when_the_leader_steps_down(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.isolate("A")
    outcome = cluster.propose("A", b"lost")
    cluster.pass_time(250)
    assert not cluster.leads("A")
    assert (outcome.state == "") == cluster.is_stock


@both
def test_only_stock_pysyncobj_applies_entries_twice_after_an_entry_sets_an_unknown_code_version(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """stackd raises the feature level only when every member supports it; see `test_node_members.py`."""
    cluster = new_cluster(monkeypatch, newer="A")
    cluster.elect("A")
    cluster.pass_time()
    cluster.use_newest_version("A")
    cluster.propose("A", b"once")
    cluster.pass_time()
    assert cluster.applied("A") == [b"once"]
    assert (cluster.applied("B").count(b"once") > 1) == cluster.is_stock


class EarlyCluster(StockCluster):
    """A stock cluster whose members set their state before the library is initialized."""

    member_class = EarlyValues


@pytest.mark.parametrize("new_cluster", [EarlyCluster, HardenedCluster], ids=["stock", "ours"])
def test_only_stock_pysyncobj_snapshots_omit_attributes_set_before_init(
    new_cluster: NewCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stock snapshot contains only the attributes set after `__init__`. In stackd, the consumer writes the content."""
    cluster = new_cluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.isolate("C")
    for value in (b"a", b"b", b"c"):
        cluster.propose("A", value)
    cluster.pass_time()
    cluster.compact("A")
    cluster.rejoin("C")
    cluster.pass_time()
    assert cluster.last_index("C") == cluster.last_index("A")
    assert (b"a" not in cluster.applied("C")) == cluster.is_stock


def test_snapshot_from_a_new_leader_does_not_acknowledge_the_old_leaders_proposal(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: a partitioned leader learns in one tick that it is deposed and that its proposal's index is taken."""
    cluster = HardenedCluster(monkeypatch)
    cluster.elect("A")
    cluster.pass_time()
    cluster.isolate("A")
    lost = cluster.propose("A", b"lost")
    cluster.pass_time(4)
    index = cluster.last_index("A")
    cluster.elect("B")
    assert cluster.commit_index("B") == index
    cluster.compact("B")
    assert cluster.leads("A")
    cluster.rejoin("A")
    cluster.now += TICK_SECONDS
    cluster.tick("B")
    to_a = [flight for flight in cluster.in_flight if flight.receiver == "A"]
    assert "snapshot" in {flight.kind for flight in to_a}
    cluster.deliver_in_one_tick(to_a)
    assert cluster.members["A"].node.applied_index == index
    assert lost.state == "failed"
