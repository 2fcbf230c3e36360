"""The routing mesh's published ports and the nodes that run their tasks. No I/O.

A port that is published on a specific host address or in `host` mode is not in the mesh. Only the nodes of its tasks serve it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from stackd.api.agent.networks import ROUTING_MESH_FEATURE
from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.slots.routes.request_waits import connections_wait
from stackd.engine.state.model import Cluster, Task
from stackd.engine.state.networks.blocked_paths import MESH_PATHS, is_blocked
from stackd.engine.state.networks.encryption import current_stage
from stackd.engine.state.nodes.addresses import data_path_name_of
from stackd.engine.state.routes.traffic import takes_traffic
from stackd.engine.state.status import Endpoint, NodeStatus, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.view import View
from stackd.manager.core.faults import FaultLog, Work
from stackd.manager.networks.blocked_senders import BlockedSenders
from stackd.manager.networks.endpoints import is_down
from stackd.manager.networks.senders import VxlanSenders
from stackd.manager.networks.tunnel_hosts import TunnelHosts
from stackd.manager.networks.waiting_services import WaitingServices
from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort, NodeMeshPorts
from stackd.spec.stack import PublishMode

PortKey = tuple[str, int]
"""Key of a published port, such as ("tcp", 8080)."""

ALL: PortKey = ("", 0)
"""Marker meaning that all ports changed, because a node joined or left the mesh, or the path MTU was set."""

WAITING: PortKey = ("waiting", 0)
"""Marker meaning that other ports have waiting clients now. Every message lists them all."""

_ANY_ADDRESS = ("", "0.0.0.0")


class MeshPorts:
    """Index of the routing mesh's ports and the running tasks behind each port."""

    def __init__(self, view: View, faults: FaultLog | None = None) -> None:
        self._view = view
        self._faults = faults or FaultLog(strict=True)
        self._hosts: dict[NodeId, str] = {}
        self._down: set[NodeId] = set()
        """Nodes that are marked down. The routing mesh still accepts their connections, because they
        may only be cut off from the managers.
        """
        self._ports_by_task: dict[TaskId, frozenset[PortKey]] = {}
        self._tasks: dict[PortKey, dict[TaskId, str]] = {}
        self._services: dict[PortKey, str] = {}
        self._senders = VxlanSenders()
        self._tunnel = TunnelHosts()
        self._uses_tunnel = current_stage(view).sends_in_tunnel
        self._blocked = BlockedSenders(view)
        self._path_mtu = view.cluster.path_mtu if view.cluster is not None else 0
        self._waiting = WaitingServices(view, self._faults, connections_wait)
        self._waiting_ports = self._find_waiting_ports()
        for status in view.node_statuses.values():
            self._update_node(status.id)

    def notice(self, changes: Changes) -> set[PortKey]:
        """Update the routing mesh's ports from an applied Raft log entry, and return the ports whose backends changed."""
        changed: set[PortKey] = set()
        tasks: dict[TaskId, None] = {}
        for row in changes.puts:
            match row:
                case Task() | TaskStatus():
                    tasks[row.id] = None
                case Endpoint() if row.ports:
                    tasks.update((task.id, None) for task in self._view.tasks_of_service(ServiceId(row.service_id)))
                case NodeStatus():
                    changed |= self._update_node(row.id)
                case Cluster() if row.path_mtu != self._path_mtu:
                    self._path_mtu = row.path_mtu
                    changed.add(ALL)
                case _:
                    pass
        for table, key in changes.deletes:
            if table == "tasks":
                tasks[TaskId(key)] = None
            elif table == "node_statuses":
                changed |= self._update_node(NodeId(key))
        if (uses_tunnel := current_stage(self._view).sends_in_tunnel) != self._uses_tunnel:
            self._uses_tunnel = uses_tunnel
            changed.add(ALL)
        for task_id in tasks:
            changed |= self._update_task(task_id)
        if self._blocked.notice(changes):
            changed.update(self._tasks)
        if self._waiting.notice(changes) or any(isinstance(row, Endpoint) for row in changes.puts):
            before, self._waiting_ports = self._waiting_ports, self._find_waiting_ports()
            changed |= {WAITING} if before != self._waiting_ports else set()
        return changed

    def _find_waiting_ports(self) -> tuple[int, ...]:
        ports = (port for one in filter(None, map(self._view.endpoints.get, self._waiting.ids)) for port in one.ports)
        return tuple(sorted({port.published for port in ports if port.protocol == "tcp" and port.published}))

    def message(self, node_id: NodeId, ports: Iterable[PortKey] = (ALL,)) -> NodeMeshPorts:
        """Return the routing mesh update for a node: which hosts serve each of the published `ports` (by default all), and with
        how many tasks.
        """
        wanted = set(ports) - {WAITING}
        complete = ALL in wanted
        cut_off = self._hosts_cut_off_from(node_id)
        return NodeMeshPorts(
            here=self._hosts.get(node_id, ""),
            hosts=tuple(sorted(self._hosts.values())),
            complete=complete,
            senders=self._senders.addresses if complete else (),
            entrances=tuple(self._mesh_port(port_key, cut_off) for port_key in sorted(self._tasks if complete else wanted)),
            waiting=self._waiting_ports,
            path_mtu=self._path_mtu,
            tunnel=tuple(self._tunnel.by_host.values()) if complete and self._uses_tunnel else None,
        )

    def _hosts_cut_off_from(self, node_id: NodeId) -> set[str]:
        if not self._blocked:
            return set()
        return {host for other, host in self._hosts.items() if is_blocked(self._view, node_id, other, MESH_PATHS)}

    def _mesh_port(self, port_key: PortKey, cut_off: set[str]) -> MeshPort:
        """Return a port with its backends. Those on the hosts in `cut_off` are left out while it has others."""
        hosts = self._tasks.get(port_key, {}).values()
        tasks = Counter(host for host in hosts if host not in cut_off) or Counter(hosts)
        shares = tuple(HostWeight(host=host, tasks=number) for host, number in sorted(tasks.items()))
        return MeshPort(protocol=port_key[0], number=port_key[1], service=self._services.get(port_key, ""), shares=shares)

    def _update_node(self, node_id: NodeId) -> set[PortKey]:
        status = self._view.node_statuses.get(node_id)
        host, down = _host_of(status), is_down(status)
        has_new_addresses = self._senders.update(node_id, status)
        has_new_addresses |= self._tunnel.update(node_id, status)
        if (self._hosts.get(node_id, ""), node_id in self._down) == (host, down):
            return {ALL} if has_new_addresses else set()
        (self._down.add if down else self._down.discard)(node_id)
        if host:
            self._hosts[node_id] = host
        else:
            self._hosts.pop(node_id, None)
        for task in self._view.tasks_of_node(node_id):
            self._update_task(task.id)
        return {ALL}

    def _update_task(self, task_id: TaskId) -> set[PortKey]:
        """Update one task in the routing mesh, and return the ports on which it was added, removed or moved to another host."""
        task = self._view.tasks.get(task_id)
        host = self._hosts.get(task.node_id, "") if task is not None and takes_traffic(self._view, task) else ""
        current = self._contained_ports_of(task) if task is not None and host else frozenset()
        before = self._ports_by_task.pop(task_id, frozenset())
        known = {port_key: self._tasks[port_key][task_id] for port_key in before}
        changed = {port_key for port_key in before | current if known.get(port_key) != (host if port_key in current else None)}
        for port_key in before - current:
            del self._tasks[port_key][task_id]
            if not self._tasks[port_key]:
                del self._tasks[port_key]
        for port_key in current:
            self._tasks.setdefault(port_key, {})[task_id] = host
        if current:
            self._ports_by_task[task_id] = current
        return changed

    def _contained_ports_of(self, task: Task) -> frozenset[PortKey]:
        work = Work("dispatcher", f"publish the ports of task {task.id}", task.id, (Task, task.id))
        return self._faults.attempt(work, lambda: frozenset(self._ports_of(task)), lambda _: frozenset())

    def _ports_of(self, task: Task) -> Iterator[PortKey]:
        """Yield the mesh ports on which a task accepts new connections."""
        row, service = self._view.specs.get(task.spec), self._view.services.get(task.service_id)
        if row is None or not row.spec.ports or service is None:
            return
        status = self._view.status_of(task.id)
        endpoint = self._view.endpoints.get(task.service_id)
        allocated = {(port.protocol, port.target): port.published for port in endpoint.ports} if endpoint is not None else {}
        chosen = {(port.protocol, port.target): port.published for port in status.ports}
        for port in row.spec.ports:
            target = port.protocol, port.target
            number = port.published or allocated.get(target, 0)
            if number != (port.published or chosen.get(target, number)):
                continue  # a start-first replacement could not bind the service's port
            if port.mode is PublishMode.INGRESS and port.host_ip in _ANY_ADDRESS and number:
                self._services[port.protocol, number] = service.name
                yield port.protocol, number


def _host_of(status: NodeStatus | None) -> str:
    """Return the address to which other nodes forward mesh traffic, or "" if they cannot. The mesh is IPv4 only."""
    if status is None or ROUTING_MESH_FEATURE not in status.description.features:
        return ""
    address = data_path_name_of(status)
    return "" if ":" in address else address
