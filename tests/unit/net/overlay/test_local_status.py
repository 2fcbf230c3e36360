"""The cost and the results of correcting the managers' networks with the status of local tasks."""

from __future__ import annotations

import pytest

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService
from stackd.net.dns.table import DnsTable
from stackd.net.overlay import local_status
from stackd.net.overlay.local_status import EffectiveNetworks, LocalTaskStatus

FRONT = NetworkId("front")
SERVING = LocalTaskStatus(serves=True, networks=frozenset({FRONT}))


def a_network(services: int) -> dict[NetworkId, DesiredNetwork]:
    def a_service(number: int) -> NetworkService:
        member = NetworkMember(task_id=TaskId(f"t{number}"), node_id=NodeId("n"), slot=1, v4=f"10.0.0.{number}")
        return NetworkService(id=ServiceId(f"s{number}"), name=f"s{number}", stack="", v4=f"10.0.1.{number}", members=(member,))

    return {FRONT: DesiredNetwork(id=FRONT, name="front", services=tuple(map(a_service, range(services))))}


def test_network_refresh_applies_status_changes_of_local_tasks() -> None:
    desired, effective = a_network(2), EffectiveNetworks()
    assert effective.refresh(desired)
    assert not effective.refresh(desired)
    effective.set_status(TaskId("t1"), SERVING)
    assert effective.refresh(desired)
    assert effective.backends == {FRONT: {"10.0.1.0": (), "10.0.1.1": ("10.0.0.1",)}}
    effective.set_status(TaskId("t1"), None)
    assert effective.refresh(desired)
    assert effective.backends == {FRONT: {"10.0.1.0": (), "10.0.1.1": ()}}


def test_network_refresh_recomputes_only_the_service_of_a_changed_task(monkeypatch: pytest.MonkeyPatch) -> None:
    desired, effective, computed = a_network(200), EffectiveNetworks(), []
    effective.refresh(desired)
    monkeypatch.setattr(local_status, "service_backends", lambda service: computed.append(service.name) or {})
    effective.set_status(TaskId("t7"), SERVING)
    effective.refresh(desired)
    assert computed == ["s7"]


def test_a_change_of_one_network_leaves_the_others_and_their_dns_tables_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    back = DesiredNetwork(id=NetworkId("back"), name="back")
    desired, effective, table = a_network(2), EffectiveNetworks(), DnsTable()
    effective.refresh(desired)
    front = effective.networks[FRONT]
    table.apply(front)
    assert effective.refresh(desired | {back.id: back})
    assert effective.networks[FRONT] is front
    with monkeypatch.context() as patch:
        patch.delattr(DnsTable, "put")
        table.apply(front)

    table.remove(ServiceId("s1"))
    table.apply(front)
    assert [service.name for service in table.services] == ["s0", "s1"]
    assert effective.refresh(a_network(1))
    table.apply(effective.networks[FRONT])
    assert [service.name for service in table.services] == ["s0"]


@pytest.mark.parametrize(
    ("successor", "serves", "chosen"),
    [
        ({}, True, "10.0.0.2"),
        ({}, False, "10.0.0.1"),
        ({"host": "192.0.2.2"}, False, "10.0.0.2"),
        ({"host": "192.0.2.2", "balanced": False}, False, "10.0.0.1"),
        ({"host": "192.0.2.2", "is_cut_off": True}, False, "10.0.0.1"),
    ],
)
def test_predecessor_gets_connections_only_while_its_successor_cannot(successor, serves, chosen):
    members = (
        NetworkMember(task_id="old", node_id="n", slot=1, v4="10.0.0.1"),
        NetworkMember(task_id="new", node_id="n", slot=1, v4="10.0.0.2", relieves="old", **successor),
        NetworkMember(task_id="other", node_id="m", slot=2, v4="10.0.0.3", host="192.0.2.2"),
    )
    service = NetworkService(id="web", name="web", stack="", v4="10.0.1.1", members=members)
    effective = EffectiveNetworks()
    effective.set_status("old", SERVING)
    effective.set_status("new", LocalTaskStatus(serves=serves, networks=frozenset({FRONT})))
    effective.refresh({FRONT: DesiredNetwork(id=FRONT, name="front", services=(service,))})
    assert effective.backends[FRONT] == {"10.0.1.1": (chosen, "10.0.0.3")}


@pytest.mark.parametrize("has_arrived", [False, True])
def test_new_version_relieves_both_tasks_of_a_replica_that_is_moving(has_arrived):
    remote = {"node_id": "m", "slot": 1, "host": "192.0.2.2"}
    members = (
        NetworkMember(task_id="leaving", v4="10.0.0.1", **remote),
        NetworkMember(task_id="moved", v4="10.0.0.2", balanced=has_arrived, **remote),
        NetworkMember(task_id="new", v4="10.0.0.3", relieves="moved", also_relieves="leaving", **remote),
    )
    service = NetworkService(id="web", name="web", stack="", v4="10.0.1.1", members=members)
    effective = EffectiveNetworks()
    effective.refresh({FRONT: DesiredNetwork(id=FRONT, name="front", services=(service,))})
    assert effective.backends[FRONT] == {"10.0.1.1": ("10.0.0.3",)}
