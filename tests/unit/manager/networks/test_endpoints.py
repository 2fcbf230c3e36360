"""Tests of the overlay endpoints that a node receives for tasks on other nodes."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.base.ids import NetworkId, NodeId, TaskId
from stackd.base.records import encode
from stackd.engine.state.model import AttachedContainer, Cluster, Network, Row, Task
from stackd.engine.state.networks.network_keys import KEY
from stackd.engine.state.status import BlockedSender, Endpoint, NetworkStatus, NodeStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Attachment, NodeDescription, NodeState
from stackd.manager.networks.endpoints import member_hostnames
from stackd.manager.networks.node_updates import NetworkDirectory, NodeNetworkUpdates
from stackd.net.desired_state import NodeNetworks, WireGuardPeer, merge_update
from stackd.net.dns.precedence import PREVIEW_NAME, claim_to
from stackd.net.overlay.load_balancer import vip_backends
from stackd.spec.stack import ContainerSpec, NetworkAttachment, NetworkSpec, Pool, ServiceSettings, TaskSpec
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.manager import NOW, a_service, a_spec, a_spec_row, a_task, a_task_status

FRONT = NetworkId("front")
SPEC = msgspec.structs.replace(a_spec(), networks=(NetworkAttachment(network="shop_front"),))
SERVICE = msgspec.structs.replace(a_service(), spec=spec_digest(SPEC))
HERE, THERE = "n1", "n2"


def a_node(node: str, *, state: NodeState = NodeState.READY, features: tuple[str, ...] | None = None) -> NodeStatus:
    words = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE) if features is None else features
    description = NodeDescription(hostname=node, features=words)
    return NodeStatus(id=NodeId(node), state=state, at=NOW, address=f"192.0.2.{node[1:]}", description=description)


def a_member(task_id: str, node: str, **more: Any) -> Task:
    attachment = Attachment(network=FRONT, v4=f"10.0.0.{task_id[1:]}/24")
    return msgspec.structs.replace(a_task(task_id, spec=SPEC, node=node, **more), attachments=(attachment,))


class EndpointHarness:
    """Two nodes with one task each, and the network state that the first node has received."""

    def __init__(self, *rows: Row, options: tuple[tuple[str, str], ...] = ()) -> None:
        self._store = Store()
        spec = NetworkSpec(name="shop_front", driver_options=options)
        self._write(
            SERVICE,
            a_spec_row(SPEC),
            Network(name="shop_front", id=FRONT, spec=spec, created_at=NOW, updated_at=NOW),
            NetworkStatus(id=FRONT, name="shop_front", vni=4096, pools=(Pool(subnet="10.0.0.0/24", gateway="10.0.0.1"),)),
            Endpoint(service_id=a_service().id, virtual=(Attachment(network=FRONT, v4="10.0.0.9/24"),)),
            a_node(HERE),
            a_node(THERE),
            *(a_member("t1", HERE), a_task_status("t1")),
            *(a_member("t2", THERE), a_task_status("t2")),
            *rows,
        )
        self._directory = NetworkDirectory(self._store.view)
        self._news = NodeNetworkUpdates(self._store.view, NodeId(HERE), self._directory)
        opening = self._news.complete()
        self.known, self.peers, self.guests = merge_update({}, opening), opening.peers, opening.guests

    def _write(self, *rows: Row) -> Any:
        return self._store.apply(self._store.index + 1, encode(Transaction(now=NOW, puts=rows, deletes=())))

    def after(self, *rows: Row) -> list[tuple[str, bool]]:
        """Apply an entry and return each remote task's host and whether it is load-balanced."""
        if rows:
            self._news.mark(self._directory.notice(self._write(*rows)))
            message: NodeNetworks | None = self._news.changes([row.id for row in rows if isinstance(row, Task)])
            if message is not None:
                self.known, self.peers = merge_update(self.known, message), message.peers or self.peers
        return [(one.host, one.balanced) for one in self.known[FRONT].services[-1].members if one.node_id != HERE]


def test_remote_task_joins_the_overlay_once_assigned_and_is_load_balanced_while_running() -> None:
    harness = EndpointHarness()
    assert harness.after() == [("192.0.2.2", False)]
    assert harness.after(a_task_status("t2", TaskState.RUNNING)) == [("192.0.2.2", True)]
    assert harness.after(a_member("t2", THERE, desired=TaskState.SHUTDOWN)) == [("192.0.2.2", False)]
    assert harness.after(a_task_status("t2", TaskState.SHUTDOWN)) == []


@pytest.mark.parametrize("change", [{"removing": True}, {"spec": spec_digest(a_spec())}], ids=["removed", "left"])
def test_tasks_of_a_service_that_is_gone_from_a_network_stay_reachable_until_they_end(change):
    harness = EndpointHarness(a_spec_row(a_spec()), a_task_status("t2", TaskState.RUNNING))
    stopping = [a_member(id, node, desired=TaskState.REMOVE) for id, node in (("t1", HERE), ("t2", THERE))]
    assert harness.after(msgspec.structs.replace(SERVICE, **change), *stopping) == [("192.0.2.2", False)]
    (entry,) = harness.known[FRONT].services
    assert entry.name != SERVICE.name
    assert (entry.aliases, entry.v4) == ((), "")
    assert harness.after(a_task_status("t2", TaskState.SHUTDOWN)) == []


def test_removed_database_keeps_its_name_only_while_it_waits_for_its_dependents():
    harness = EndpointHarness(msgspec.structs.replace(SERVICE, removing=True), a_task_status("t2", TaskState.RUNNING))
    waiting = msgspec.structs.replace(a_member("t2", THERE), ready_to_stop_at=NOW)
    assert harness.after(waiting) == [("192.0.2.2", True)]
    (entry,) = harness.known[FRONT].services
    assert entry.name == SERVICE.name
    assert claim_to(entry, "db") == (PREVIEW_NAME, ())
    harness.after(msgspec.structs.replace(waiting, desired=TaskState.REMOVE))
    (entry,) = harness.known[FRONT].services
    assert entry.name != SERVICE.name


def test_the_path_mtu_reaches_a_node_at_once_and_in_each_new_session() -> None:
    cluster = Cluster(id="cluster", created_at=NOW, path_mtu=1400)
    harness = EndpointHarness()
    assert harness.after(cluster) == [("192.0.2.2", False)]
    assert harness.known[FRONT].path_mtu == 1400
    assert EndpointHarness(cluster).known[FRONT].path_mtu == 1400


def test_tasks_of_a_down_node_get_no_connections_until_it_returns() -> None:
    harness = EndpointHarness(a_task_status("t2", TaskState.RUNNING))
    assert harness.after(a_node(THERE, state=NodeState.DOWN)) == [("192.0.2.2", False)]
    assert harness.after(a_node(THERE, state=NodeState.UNKNOWN)) == [("192.0.2.2", True)]


def test_leader_change_does_not_remove_tasks_from_load_balancing() -> None:
    harness = EndpointHarness(a_task_status("t2", TaskState.RUNNING))
    assert harness.after(a_node(THERE, state=NodeState.UNKNOWN)) == [("192.0.2.2", True)]
    assert harness.after(a_node(HERE, state=NodeState.UNKNOWN)) == [("192.0.2.2", True)]


@pytest.mark.parametrize("node", [HERE, THERE])
def test_node_without_tunnels_has_no_cross_node_overlay_traffic_until_it_reports_them(node: str) -> None:
    harness = EndpointHarness(a_node(node, features=(CLUSTER_NETWORKS_FEATURE,)))
    assert harness.after() == []
    assert harness.after(a_node(node)) == [("192.0.2.2", False)]


def test_encrypted_network_routes_through_wireguard_between_nodes_with_keys() -> None:
    words = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE)
    with_keys = [a_node(node, features=(*words, f"{KEY}{node}")) for node in (HERE, THERE)]
    harness = EndpointHarness(*with_keys, options=(("encrypted", ""),))
    assert harness.after() == [("fd53:7461:636b:6400::c000:202", False)]
    assert harness.peers == (WireGuardPeer(host="192.0.2.1", key="n1"), WireGuardPeer(host="192.0.2.2", key="n2"))
    assert harness.after(a_node(THERE)) == []
    assert harness.peers == (WireGuardPeer(host="192.0.2.1", key="n1"),)


def test_attached_container_is_resolvable_by_name_while_it_runs() -> None:
    def a_guest(node: str, *, runs: bool = True) -> AttachedContainer:
        held = (Attachment(network=FRONT, v4="10.0.0.50/24"),)
        return AttachedContainer(
            id=TaskId("c0ffee"), name="shell", node_id=NodeId(node), created_at=NOW, attachments=held, runs=runs
        )

    harness = EndpointHarness(a_guest(THERE))
    found = {service.name: service for service in harness.known[FRONT].services}["shell"]
    assert [(one.v4, one.host, one.balanced) for one in found.members] == [("10.0.0.50", "192.0.2.2", True)]
    assert harness.guests == ()
    harness.after(a_guest(THERE, runs=False))
    assert not {service.name: service for service in harness.known[FRONT].services}["shell"].members[0].balanced
    assert EndpointHarness(a_guest(HERE)).guests == (a_guest(HERE),)


def test_encrypted_network_does_not_route_between_nodes_without_wireguard_keys() -> None:
    assert EndpointHarness(options=(("encrypted", ""),)).after() == []
    assert EndpointHarness(options=(("encrypted", "false"),)).after() == [("192.0.2.2", False)]


def test_templated_host_name_of_a_remote_task_is_expanded():
    container = msgspec.structs.replace(SPEC.container, hostname="peer{{.Task.Slot}}-{{.Node.Hostname}}")
    spec = msgspec.structs.replace(SPEC, container=container)
    harness = EndpointHarness(a_spec_row(spec), msgspec.structs.replace(a_member("t2", THERE), spec=spec_digest(spec), slot=2))
    assert [one.hostname for one in harness.known[FRONT].services[-1].members if one.node_id == THERE] == ["peer2-n2"]


def blocking(receiver: str, sender: str, path: str = "overlay") -> NodeStatus:
    return msgspec.structs.replace(a_node(receiver), blocked=(BlockedSender(path=path, node_id=NodeId(sender)),))


@pytest.mark.parametrize(("receiver", "sender"), [(HERE, THERE), (THERE, HERE)])
def test_virtual_ip_skips_a_task_behind_a_blocked_path_while_it_has_another(receiver: str, sender: str) -> None:
    harness = EndpointHarness(a_task_status("t2", TaskState.RUNNING))

    def backends(*rows: Row) -> tuple[str, ...]:
        harness.after(*rows)
        return vip_backends(harness.known[FRONT])["10.0.0.9"]

    assert backends(blocking(receiver, sender, "encrypted")) == ("10.0.0.1", "10.0.0.2")
    assert backends(blocking(receiver, sender)) == ("10.0.0.1",)
    assert backends(a_node(receiver)) == ("10.0.0.1", "10.0.0.2")
    assert backends(blocking(receiver, sender), a_member("t1", HERE, desired=TaskState.SHUTDOWN)) == ("10.0.0.2",)


def test_host_names_of_members_are_numbered_from_one() -> None:
    service = msgspec.structs.replace(a_service(), settings=ServiceSettings(replicas=3))
    spec = TaskSpec(container=ContainerSpec(image="db", hostname="db{{.Task.Slot}}"))
    assert member_hostnames(service, spec) == ("db1", "db2", "db3")
