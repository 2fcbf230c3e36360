"""Tests of stored cluster membership: nodes that join, change role and leave, managers, and users."""

from __future__ import annotations

import pytest

from stackd.base.ids import NodeId
from stackd.base.time import HOUR, Duration, Instant
from stackd.engine.admit.inputs import (
    AdmitNode,
    Applied,
    Input,
    LeaveCluster,
    PutUser,
    Rejected,
    RemoveNode,
    RemoveUser,
    ReportManagers,
    ReportNode,
    UpdateCluster,
    UpdateNode,
)
from stackd.engine.state.model import Node
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, ManagerStatus, NodeState, Role, UserRole
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, on, settings

NEW = Node(id=NodeId("new"), created_at=Instant(0), role=Role.WORKER)
NODE1, NODE2 = NodeId("node1"), NodeId("node2")


def a_cluster(*managers: NodeId, nodes: int = 2) -> ToyCluster:
    """Return a cluster in which the given nodes are managers."""
    cluster = ToyCluster(nodes=nodes)
    for node in managers:
        cluster.submit(UpdateNode(id=node, role=Role.MANAGER, principal=TEST_USER))
    cluster.submit(members(*managers))
    return cluster


def members(*managers: NodeId, **fields: bool) -> ReportManagers:
    return ReportManagers(managers=tuple((node, ManagerStatus(address=f"{node}:2377", **fields)) for node in managers))


def kinds(cluster: ToyCluster) -> list[str]:
    return [event.kind for event in cluster.view.events_after(0)]


def refused(cluster: ToyCluster, command: Input) -> str:
    reply = cluster.submit(command)
    assert isinstance(reply, Rejected)
    return reply.code


def test_repeated_join_is_a_no_op_and_keeps_the_role() -> None:
    cluster = ToyCluster()
    first = cluster.submit(AdmitNode(node=NEW, hostname="box"))
    again = cluster.submit(AdmitNode(node=Node(id=NEW.id, created_at=Instant(0), role=Role.MANAGER)))
    assert isinstance(first, Applied)
    assert first.changed
    assert isinstance(again, Applied)
    assert not again.changed
    assert cluster.view.nodes.get("new").role is Role.WORKER  # type: ignore[union-attr]
    assert kinds(cluster).count("node.joined") == 2  # node1 and the new node


def test_node_label_changes_are_stored_and_evict_tasks_that_no_longer_match() -> None:
    cluster = ToyCluster()
    cluster.submit(UpdateNode(id=NODE1, labels=(("disk", "ssd"), ("zone", "a")), principal=TEST_USER))
    cluster.run(a_spec(placement=on("node.labels.disk == ssd")), settings(1))
    cluster.settle()
    cluster.submit(UpdateNode(id=NODE1, labels=(("zone", "b"),), labels_removed=("disk",), principal=TEST_USER))
    assert cluster.view.nodes.get(NODE1).labels == (("zone", "b"),)  # type: ignore[union-attr]
    cluster.rounds(5)
    assert cluster.running() == []


def test_node_label_with_an_empty_name_is_rejected() -> None:
    assert refused(ToyCluster(), UpdateNode(id=NODE1, labels=(("", "x"),), principal=TEST_USER)) == "node.label.bad"


def test_last_manager_cannot_be_demoted_or_leave() -> None:
    cluster = a_cluster(NODE1)
    assert refused(cluster, UpdateNode(id=NODE1, role=Role.WORKER, principal=TEST_USER)) == "node.demote.last"
    assert refused(cluster, LeaveCluster(id=NODE1, principal=TEST_USER)) == "node.demote.last"


def test_leaving_manager_is_deleted_only_after_it_has_left_raft() -> None:
    cluster = a_cluster(NODE1, NODE2)
    cluster.submit(LeaveCluster(id=NODE2, principal=TEST_USER))
    leaving = cluster.view.nodes.get(NODE2)
    assert leaving is not None
    assert leaving.leaving
    assert leaving.role is Role.WORKER
    assert leaving.availability is Availability.DRAIN
    assert refused(cluster, UpdateNode(id=NODE2, role=Role.MANAGER, principal=TEST_USER)) == "node.leaving"
    assert refused(cluster, AdmitNode(node=Node(id=NODE2, created_at=Instant(0)))) == "node.leaving"
    cluster.submit(members(NODE1))
    assert NODE2 not in cluster.view.nodes
    assert NODE2 not in cluster.view.node_statuses


def test_tasks_of_a_node_that_left_are_orphaned_and_rescheduled() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(), settings(2))
    cluster.settle()
    cluster.alive.discard(NODE2)
    cluster.submit(LeaveCluster(id=NODE2, principal=TEST_USER))
    states = [cluster.view.status_of(task.id).state for task in cluster.view.tasks.values() if task.node_id == NODE2]
    assert states == [TaskState.ORPHANED]
    cluster.settle()
    assert {task.node_id for task in cluster.running()} == {NODE1}


def test_demoted_node_cannot_be_removed_while_it_is_a_raft_member() -> None:
    cluster = a_cluster(NODE1, NODE2)
    cluster.submit(UpdateNode(id=NODE2, role=Role.WORKER, principal=TEST_USER))
    assert refused(cluster, RemoveNode(id=NODE2, principal=TEST_USER, force=True)) == "node.remove.manager"
    cluster.submit(members(NODE1))
    assert isinstance(cluster.submit(RemoveNode(id=NODE2, principal=TEST_USER, force=True)), Applied)


def test_former_manager_of_a_restored_cluster_can_be_removed_once_down() -> None:
    cluster = a_cluster(NODE1, NODE2)
    cluster.submit(members(NODE1))
    assert refused(cluster, RemoveNode(id=NODE2, principal=TEST_USER, force=True)) == "node.remove.manager"
    cluster.submit(ReportNode(id=NODE2, state=NodeState.DOWN, message="no word from it"))
    assert isinstance(cluster.submit(RemoveNode(id=NODE2, principal=TEST_USER)), Applied)


def test_manager_membership_and_reachability_emit_events_but_leader_changes_do_not() -> None:
    cluster = a_cluster(NODE1, NODE2)
    before = len(kinds(cluster))
    cluster.submit(members(NODE1, NODE2, leader=True))
    assert len(kinds(cluster)) == before
    cluster.submit(members(NODE1, NODE2, reachable=False))
    cluster.submit(members(NODE1))
    assert kinds(cluster)[before:] == ["node.manager"] * 4  # two become unreachable, one recovers, one is removed


def test_new_manager_emits_one_event_when_it_becomes_a_voter() -> None:
    cluster = a_cluster()
    before = len(kinds(cluster))
    cluster.submit(members(NODE1, voter=False, reachable=False))
    cluster.submit(members(NODE1, voter=False))
    cluster.submit(members(NODE1))
    assert [event.message for event in cluster.view.events_after(0)][before:] == ["node is now a manager"]


def test_manager_status_survives_a_new_agent_session() -> None:
    cluster = a_cluster(NODE1)
    cluster.join(1)
    status = cluster.view.node_statuses.get(NODE1)
    assert status is not None
    assert status.state is NodeState.READY
    assert status.manager == ManagerStatus(address="node1:2377")


def test_users_can_be_added_updated_and_removed() -> None:
    cluster = ToyCluster()
    cluster.submit(PutUser(name="ann", role=UserRole.VIEWER, principal=TEST_USER))
    cluster.submit(PutUser(name="ann", role=UserRole.ADMIN, principal=TEST_USER))
    assert [(user.name, user.role) for user in cluster.view.users.values()] == [("ann", UserRole.ADMIN)]
    cluster.submit(RemoveUser(name="ann", principal=TEST_USER))
    assert len(cluster.view.users) == 0
    assert refused(cluster, RemoveUser(name="ann", principal=TEST_USER)) == "cluster.user.unknown"


@pytest.mark.parametrize("name", ["", "a b", "-x", "x" * 65, "a\n"])
def test_invalid_user_name_is_rejected(name: str) -> None:
    assert refused(ToyCluster(), PutUser(name=name, role=UserRole.VIEWER, principal=TEST_USER)) == "cluster.user.name"


def test_each_user_role_includes_the_lower_roles() -> None:
    allowed = [(has.value, needs.value) for has in UserRole for needs in UserRole if has.allows(needs)]
    assert allowed == [
        ("viewer", "viewer"),
        ("deployer", "viewer"),
        ("deployer", "deployer"),
        ("admin", "viewer"),
        ("admin", "deployer"),
        ("admin", "admin"),
    ]


def test_command_events_record_the_principal() -> None:
    cluster = a_cluster(NODE1)
    cluster.submit(UpdateNode(id=NODE2, availability=Availability.PAUSE, principal=TEST_USER))
    event = cluster.view.events_after(0)[-1]
    assert (event.kind, event.principal) == ("node.availability", TEST_USER)


def test_setting_the_certificate_lifetime_requires_a_ca() -> None:
    command = UpdateCluster(principal=TEST_USER, certificate_life_ns=Duration(2 * HOUR))
    assert refused(ToyCluster(), command) == "cluster.authority.missing"
