"""Tests of Raft peer authorization by certificate, stored state and issue time."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.base.time import HOUR, SECOND, Instant
from stackd.engine.state.model import Node, Row
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.values import ManagerStatus, NodeState, Role
from stackd.manager.auth.peer_check import PeerCheck

NOW = Instant(10 * HOUR)
EARLIER, LATER = "Jan  1 08:00:00 1970 GMT", "Jan  1 09:00:01 1970 GMT"
"""Start times of certificates issued before and after NOW. Certificates are backdated by one hour."""


def certificate(name: str, unit: str = "stackd-manager", cluster: str = "c1", begins: str = EARLIER) -> dict[str, Any]:
    subject = (
        (("organizationName", cluster),),
        (("organizationalUnitName", unit),),
        (("commonName", name),),
    )
    return {"subject": subject, "serialNumber": "0A", "notBefore": begins, "notAfter": "Jan  1 00:00:00 1980 GMT"}


def peers(*rows: Row, members: tuple[str, ...] = ()) -> PeerCheck:
    store = Store()
    store.apply(1, encode(Transaction(now=NOW, puts=rows, deletes=())))
    return PeerCheck(lambda: store.view, lambda: members, "c1")


def a_node(name: str, role: Role) -> Node:
    return Node(id=NodeId(name), created_at=Instant(0), role=role)


def test_raft_accepts_a_known_manager_as_a_peer() -> None:
    assert peers(a_node("m1", Role.MANAGER)).name_of(certificate("m1")) == "m1"


def test_raft_accepts_a_demoted_manager_as_a_peer_until_its_membership_is_removed() -> None:
    demoted = a_node("m1", Role.WORKER)
    status = NodeStatus(id=NodeId("m1"), state=NodeState.READY, at=NOW, manager=ManagerStatus(address="10.0.0.1:2378"))
    assert peers(demoted, status).name_of(certificate("m1")) == "m1"
    with pytest.raises(ValueError, match="no longer a manager"):
        peers(demoted).name_of(certificate("m1"))


def test_raft_accepts_a_newly_added_manager_as_a_peer_but_not_a_removed_one() -> None:
    assert peers().name_of(certificate("m2", begins=LATER)) == "m2"
    with pytest.raises(ValueError, match="no longer a manager"):
        peers().name_of(certificate("m2"))


@pytest.mark.parametrize("rows", [(), (a_node("m1", Role.WORKER),)], ids=["joined", "promoted again"])
def test_restarted_manager_accepts_a_member_of_its_log_that_its_state_does_not_have_yet(rows) -> None:
    assert peers(*rows, members=("m1",)).name_of(certificate("m1")) == "m1"
    with pytest.raises(ValueError, match="no longer a manager"):
        peers(*rows, members=("m2",)).name_of(certificate("m1"))


def test_manager_without_state_accepts_any_manager_of_its_cluster_as_a_raft_peer() -> None:
    store = Store()
    assert PeerCheck(lambda: store.view, lambda: (), "c1").name_of(certificate("m2")) == "m2"


@pytest.mark.parametrize(
    "shown",
    [
        certificate("m1", unit="stackd-worker"),
        certificate("m1", unit="stackd-admin"),
        certificate("m1", cluster="c2"),
        certificate("m1", unit="something"),
        {**certificate("m1"), "subject": ()},
    ],
)
def test_raft_rejects_peers_with_worker_user_or_other_clusters_certificates(shown: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=r"certificate|cluster"):
        peers(a_node("m1", Role.MANAGER)).name_of(shown)


def test_raft_peer_check_compares_the_certificates_issue_time_with_one_second_precision() -> None:
    assert NOW % SECOND == 0
    exact = "Jan  1 09:00:00 1970 GMT"
    with pytest.raises(ValueError, match="no longer a manager"):
        peers().name_of(certificate("m2", begins=exact))
