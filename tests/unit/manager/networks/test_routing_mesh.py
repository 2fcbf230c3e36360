"""Tests of the routing mesh's ports and backends as they are sent to a node."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from stackd.api.agent.networks import ROUTING_MESH_FEATURE
from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.engine.state.model import Cluster, Row
from stackd.engine.state.status import BlockedSender, Endpoint, NodeStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeDescription, NodeState
from stackd.manager.networks.routing_mesh import MeshPorts
from stackd.net.routing_mesh.desired_state import NO_MESH, merge_mesh_update
from stackd.spec.stack import Port, PublishMode
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.manager import NOW, a_service, a_spec, a_spec_row, a_task, a_task_status

HERE = NodeId("n1")


def a_node(node: str, *, features: tuple[str, ...] = (ROUTING_MESH_FEATURE,), **more: Any) -> NodeStatus:
    description = NodeDescription(hostname=node, features=features)
    status = NodeStatus(id=NodeId(node), state=NodeState.READY, at=NOW, address=f"192.0.2.{node[1:]}", description=description)
    return msgspec.structs.replace(status, **more)


class MeshHarness:
    """Two nodes with one running task each, and the mesh ports that the first node has received."""

    def __init__(self, port: Port, *rows: Row) -> None:
        self._store = Store()
        spec = msgspec.structs.replace(a_spec(), ports=(port,))
        self.tasks = [a_task("t1", spec=spec, node="n1"), a_task("t2", spec=spec, node="n2")]
        self._write(
            msgspec.structs.replace(a_service(), spec=spec_digest(spec)),
            a_spec_row(spec),
            a_node("n1"),
            a_node("n2"),
            *self.tasks,
            *(a_task_status(task.id, TaskState.RUNNING) for task in self.tasks),
            *rows,
        )
        self._entrances = MeshPorts(self._store.view)
        self._known = merge_mesh_update(NO_MESH, self._entrances.message(HERE))

    @property
    def path_mtu(self) -> int:
        return self._known.path_mtu

    def _write(self, *rows: Row) -> Any:
        return self._store.apply(self._store.index + 1, encode(Transaction(now=NOW, puts=rows, deletes=())))

    def after(self, *rows: Row) -> dict[str, dict[str, int]]:
        """Apply an entry and return each port's task count by host."""
        if rows and (doors := self._entrances.notice(self._write(*rows))):
            self._known = merge_mesh_update(self._known, self._entrances.message(HERE, doors))
        return {str(one): {share.host: share.tasks for share in one.shares} for one in self._known.entrances}


def test_the_path_mtu_reaches_the_mesh_at_once_and_in_each_new_session() -> None:
    cluster = Cluster(id="cluster", created_at=NOW, path_mtu=1400)
    port = Port(target=80, published=8080)
    harness = MeshHarness(port)
    harness.after(cluster)
    assert harness.path_mtu == 1400
    assert MeshHarness(port, cluster).path_mtu == 1400


def test_mesh_port_routes_to_the_running_tasks_of_all_nodes() -> None:
    harness = MeshHarness(Port(target=80, published=8080))
    assert harness.after() == {"8080/tcp": {"192.0.2.1": 1, "192.0.2.2": 1}}
    assert harness.after(msgspec.structs.replace(harness.tasks[1], desired=TaskState.SHUTDOWN)) == {
        "8080/tcp": {"192.0.2.1": 1}
    }
    assert harness.after(a_task_status("t1", TaskState.FAILED)) == {}


@pytest.mark.parametrize("node", [a_node("n2", state=NodeState.DOWN), a_node("n2", features=()), a_node("n2", address="")])
def test_routing_mesh_skips_nodes_that_are_down_or_outside_the_mesh(node: NodeStatus) -> None:
    harness = MeshHarness(Port(target=80, published=8080))
    assert harness.after(node) == {"8080/tcp": {"192.0.2.1": 1}}
    assert harness.after(a_node("n2")) == {"8080/tcp": {"192.0.2.1": 1, "192.0.2.2": 1}}


@pytest.mark.parametrize(
    "port",
    [Port(target=80, published=8080, mode=PublishMode.HOST), Port(target=80, published=8080, host_ip="127.0.0.1")],
)
def test_host_mode_and_address_bound_ports_are_not_in_the_routing_mesh(port: Port) -> None:
    assert MeshHarness(port).after() == {}


def test_mesh_uses_the_services_allocated_port_and_skips_tasks_bound_to_another() -> None:
    lasting, other = Port(target=80, published=30000), Port(target=80, published=30007)
    harness = MeshHarness(Port(target=80), Endpoint(service_id=a_service().id, ports=(lasting,)))
    assert harness.after() == {"30000/tcp": {"192.0.2.1": 1, "192.0.2.2": 1}}
    moved = msgspec.structs.replace(a_task_status("t2", TaskState.RUNNING), ports=(other,))
    assert harness.after(moved) == {"30000/tcp": {"192.0.2.1": 1}}


@pytest.mark.parametrize(("receiver", "sender", "path"), [("n1", "n2", "mesh"), ("n2", "n1", "overlay")])
def test_port_skips_the_tasks_behind_a_blocked_path_while_it_has_others(receiver: str, sender: str, path: str) -> None:
    harness = MeshHarness(Port(target=80, published=8080))
    blocking = a_node(receiver, blocked=(BlockedSender(path=path, node_id=NodeId(sender)),))
    assert harness.after(blocking) == {"8080/tcp": {"192.0.2.1": 1}}
    assert harness.after(a_node(receiver)) == {"8080/tcp": {"192.0.2.1": 1, "192.0.2.2": 1}}
    stopped = msgspec.structs.replace(harness.tasks[0], desired=TaskState.SHUTDOWN)
    assert harness.after(blocking, stopped) == {"8080/tcp": {"192.0.2.2": 1}}
