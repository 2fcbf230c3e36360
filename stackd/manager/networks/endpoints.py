"""Index of the tasks on each overlay network, both per node and across the cluster.

Other nodes know a task from its assignment until its addresses are released, so that its replies can be routed. It receives new
connections while `takes_traffic` says so. A down node may only be cut off from the managers, so its tasks can
still reach the others.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set

import msgspec

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.slots.volumes.hostnames import borrowed_hostname
from stackd.engine.state.indexes.addresses import attachments_held
from stackd.engine.state.model import AttachedContainer, Cluster, Service, Task
from stackd.engine.state.networks.blocked_paths import is_blocked, network_path
from stackd.engine.state.networks.encryption import current_stage
from stackd.engine.state.networks.network_keys import active_key, pending_key
from stackd.engine.state.nodes.addresses import host_of
from stackd.engine.state.routes.traffic import relieved_moving_task, relieved_task, takes_traffic
from stackd.engine.state.services.member_groups import has_members
from stackd.engine.state.services.template_values import TaskIdentity, template_values
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Attachment, NodeState
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import with_slot
from stackd.engine.update.versions import earlier_version
from stackd.manager.core.faults import FaultLog, Work
from stackd.manager.networks.blocked_senders import BlockedSenders
from stackd.manager.networks.proxy_endpoints import PROXY_SERVICE_ID, ProxyEndpoints, proxy_memberships, proxy_task_id
from stackd.manager.networks.tunnel_hosts import TunnelHosts
from stackd.net.desired_state import NetworkMember, WireGuardPeer
from stackd.net.overlay.wireguard_config import tunnel_address
from stackd.spec.stack import TaskSpec
from stackd.spec.template import TemplateError, parse, render

ServiceKey = tuple[NetworkId, ServiceId]
"""Key of a service on a network."""

MemberKey = tuple[ServiceId, TaskId]
"""Key of one task of a service, within a network."""

ITSELF = TaskId("")
"""Used in place of a task ID in a change record, to say that the service itself changed rather than one of its tasks."""

WHOLE: MemberKey = (ServiceId(""), ITSELF)
"""Used in place of a (service, task) key in a change record, to say that the whole network changed, including all its
services.
"""

KEYS: MemberKey = (ServiceId(""), TaskId("keys"))
"""Used in place of a (service, task) key in a change record, to say that a node's WireGuard keys changed. That affects all
encrypted networks but not the tasks on them.
"""

EVERY_NODE = NetworkId("")
"""Used in place of a network's ID in a change record, to say that the tunnel for all traffic changed. That affects every
node.
"""

Change = tuple[NetworkId, MemberKey]

HOSTNAMES_MAX = 64
"""Most host names that are kept for absent members. Each change of their service sends them all."""


class MemberIndex:
    """Index of the tasks attached to overlay networks, by network and service."""

    def __init__(self) -> None:
        self._memberships: dict[TaskId, Mapping[ServiceKey, NetworkMember]] = {}
        self._members: dict[NetworkId, dict[ServiceId, dict[TaskId, NetworkMember]]] = {}

    @property
    def networks(self) -> Set[NetworkId]:
        """Return the networks that have at least one task attached."""
        return self._members.keys()

    def services_on(self, network: NetworkId) -> Set[ServiceId]:
        return self._members.get(network, {}).keys()

    def of(self, network: NetworkId, service: ServiceId) -> Iterable[NetworkMember]:
        return self._members.get(network, {}).get(service, {}).values()

    def one(self, network: NetworkId, part: MemberKey) -> NetworkMember | None:
        service, task_id = part
        return self._members.get(network, {}).get(service, {}).get(task_id)

    def put(self, task_id: TaskId, current: Mapping[ServiceKey, NetworkMember]) -> set[Change]:
        """Replace the list of networks that a task is attached to, and return the memberships that changed."""
        before = self._memberships.pop(task_id, {})
        if current:
            self._memberships[task_id] = current
        changed = {
            service_key for service_key in before.keys() | current.keys() if before.get(service_key) != current.get(service_key)
        }
        for network, service in changed:
            members = self._members.setdefault(network, {}).setdefault(service, {})
            if (network, service) in current:
                members[task_id] = current[network, service]
                continue
            del members[task_id]
            if not members:
                del self._members[network][service]
            if not self._members[network]:
                del self._members[network]
        return {(network, (service, task_id)) for network, service in changed}


class ClusterEndpoints:
    """Cluster-wide index of the tasks on all nodes that support multi-host networks."""

    def __init__(self, view: View, faults: FaultLog | None = None) -> None:
        self._view = view
        self._faults = faults or FaultLog(strict=True)
        self._hosts: dict[NodeId, str] = {}
        self._keys: dict[NodeId, tuple[str, str]] = {}
        """Each node's current and next WireGuard public key."""
        self._encrypted: dict[NetworkId, bool] = {}
        self._down: set[NodeId] = set()
        self._peers: tuple[WireGuardPeer, ...] | None = None
        self._stage = current_stage(view)
        self.tunnel = TunnelHosts()
        self._blocked = BlockedSenders(view)
        self._members = MemberIndex()
        self.proxy_endpoints = ProxyEndpoints(view)
        for status in view.node_statuses.values():
            self._update_node(status.id)

    @property
    def peers(self) -> tuple[WireGuardPeer, ...]:
        """Return the nodes that have a WireGuard key."""
        if self._peers is None:
            self._peers = tuple(filter(None, map(self._peer, sorted(self._keys))))
        return self._peers

    def _peer(self, node_id: NodeId) -> WireGuardPeer | None:
        if node_id not in self._keys or node_id not in self._hosts:
            return None
        key, coming = self._keys[node_id]
        return WireGuardPeer(host=self._hosts[node_id], key=key, next=coming, tunnel=self.tunnel.by_node.get(node_id))

    def _host(self, node_id: NodeId, network: NetworkId) -> str:
        """Return the address at which other nodes reach a node's tasks on a network, or "" if they cannot."""
        host = self._hosts.get(node_id, "")
        if not host or not self._is_encrypted(network):
            return host
        return tunnel_address(host) if node_id in self._keys else ""

    def _is_encrypted(self, network: NetworkId) -> bool:
        """Return True if an overlay network is encrypted, which is also assumed for an unknown one. The answer is cached, so
        that it stays correct while a removed network's tasks stop.
        """
        status = self._view.network_statuses.get(network)
        known = self._view.networks.get(status.name) if status is not None else None
        if known is not None and known.id == network:
            self._encrypted[network] = known.spec.is_encrypted
        return self._encrypted.get(network, True)

    def services_on(self, network: NetworkId) -> Set[ServiceId]:
        """Return the services that have a task on an overlay network."""
        return self._members.services_on(network)

    def remote_members(self, network: NetworkId, service: ServiceId, node_id: NodeId) -> list[NetworkMember]:
        """Return the tasks of a service on an overlay network that run on nodes other than `node_id` and are reachable from
        it.
        """
        if not self._host(node_id, network):
            return []
        members = self._members.of(network, service)
        return [self._as_seen_from(node_id, network, member) for member in members if member.node_id != node_id]

    def remote_member(self, network: NetworkId, part: MemberKey, node_id: NodeId) -> NetworkMember | None:
        """Return the overlay network details of the task that `part` (service ID, task ID) names, or None unless it runs on a
        node other than `node_id` and is reachable from it.
        """
        member = self._members.one(network, part) if self._host(node_id, network) else None
        if member is None or member.node_id == node_id:
            return None
        return self._as_seen_from(node_id, network, member)

    def _as_seen_from(self, node_id: NodeId, network: NetworkId, member: NetworkMember) -> NetworkMember:
        if not self._blocked:
            return member
        path = network_path(is_encrypted=self._is_encrypted(network))
        if is_blocked(self._view, node_id, member.node_id, [path]):
            return msgspec.structs.replace(member, is_cut_off=True)
        return member

    def notice(self, changes: Changes) -> set[Change]:
        """Update the index of tasks on overlay networks from an applied Raft log entry, and return the (network, (service,
        task)) keys that changed.
        """
        changed: set[Change] = set()
        tasks: dict[TaskId, None] = {}
        for row in changes.puts:
            match row:
                case Task() | TaskStatus() | AttachedContainer():
                    tasks[row.id] = None
                case NodeStatus():
                    changed |= self._update_node(row.id)
                case Cluster() if row.tunnel_stage is not self._stage:
                    self._stage = row.tunnel_stage
                    changed.add((EVERY_NODE, KEYS))
                case _:
                    pass
        for table, key in changes.deletes:
            if table in ("tasks", "guests"):
                tasks[TaskId(key)] = None
            elif table == "node_statuses":
                changed |= self._update_node(NodeId(key))
            elif table == "network_statuses":
                self._forget_removed_networks()
        for task_id in tasks:
            changed |= self._update_task(task_id)
        for node_id in self._blocked.notice(changes):
            changed |= {(network, WHOLE) for network in self._networks_on(node_id)}
        for network, node_id in self.proxy_endpoints.notice(changes):
            changed |= {(network, (PROXY_SERVICE_ID, proxy_task_id(node_id))), *self._update_proxy_endpoint(node_id)}
        return changed

    def _networks_on(self, node_id: NodeId) -> set[NetworkId]:
        owners = endpoint_owners_on(self._view, node_id)
        return {attachment.network for owner in owners for attachment in owner.attachments} & self._members.networks

    def _forget_removed_networks(self) -> None:
        for network in self._encrypted.keys() - self._members.networks:
            if network not in self._view.network_statuses:
                del self._encrypted[network]

    def _update_proxy_endpoint(self, node_id: NodeId) -> set[Change]:
        current = proxy_memberships(self.proxy_endpoints.of(node_id), node_id) if node_id in self._hosts else {}
        return self._members.put(
            proxy_task_id(node_id),
            {
                service_key: msgspec.structs.replace(member, host=host)
                for service_key, member in current.items()
                if (host := self._host(node_id, service_key[0]))
            },
        )

    def _update_node(self, node_id: NodeId) -> set[Change]:
        before = self._peer(node_id)
        self.tunnel.update(node_id, self._view.node_statuses.get(node_id))
        changed = self._update_host(node_id)
        if self._peer(node_id) != before:
            self._peers = None
            if self._stage is not TunnelStage.OFF:
                changed.add((EVERY_NODE, KEYS))
        return changed

    def _update_host(self, node_id: NodeId) -> set[Change]:
        status = self._view.node_statuses.get(node_id)
        host, keys, down = host_of(status), (active_key(status), pending_key(status)), is_down(status)
        former = self._keys.get(node_id, ("", ""))
        rekeyed = {(network, KEYS) for network in self._members.networks if keys != former and self._is_encrypted(network)}
        if (self._hosts.get(node_id, ""), bool(former[0]), node_id in self._down) == (host, bool(keys[0]), down):
            if keys[0]:
                self._keys[node_id] = keys
            return rekeyed
        (self._down.add if down else self._down.discard)(node_id)
        if keys[0]:
            self._keys[node_id] = keys
        else:
            self._keys.pop(node_id, None)
        if host:
            self._hosts[node_id] = host
        else:
            self._hosts.pop(node_id, None)
        changed = {change for one in endpoint_owners_on(self._view, node_id) for change in self._update_task(one.id)}
        changed |= self._update_proxy_endpoint(node_id)
        return changed | rekeyed | {(network, WHOLE) for network, _ in changed}  # the node may now reach other nodes too

    def _update_task(self, task_id: TaskId) -> set[Change]:
        """Update a task's network memberships. If that fails, the task keeps those that it had."""
        work = Work("dispatcher", f"add task {task_id} to its networks", task_id, (Task, task_id))
        return self._faults.attempt(work, lambda: self._put_memberships(task_id), lambda _: set())

    def _put_memberships(self, task_id: TaskId) -> set[Change]:
        task = find_endpoint_owner(self._view, task_id)
        if task is None or task.node_id not in self._hosts:
            return self._members.put(task_id, {})
        runs = takes_traffic(self._view, task)
        return self._members.put(
            task_id,
            {
                service_key: msgspec.structs.replace(member, host=host, balanced=runs)
                for service_key, member in memberships(self._view, task).items()
                if (host := self._host(task.node_id, service_key[0]))
            },
        )


def is_down(status: NodeStatus | None) -> bool:
    """Return True if a node is down and must get no new connections. A briefly disconnected node is not down."""
    return status is not None and status.state is NodeState.DOWN


def find_endpoint_owner(view: View, id: TaskId) -> Task | AttachedContainer | None:
    """Return the task, or the standalone container attached to a cluster network, that has this ID. Such a container counts as
    a service of its own.
    """
    return view.tasks.get(id) or view.guests.get(id)


def endpoint_owners_on(view: View, node_id: NodeId) -> Iterable[Task | AttachedContainer]:
    """Return everything on a node that can have an overlay address: its tasks, and its standalone containers that are attached
    to cluster networks.
    """
    return (*view.tasks_of_node(node_id), *view.attached_containers_on(node_id))


def is_running(view: View, id: TaskId) -> bool:
    container = view.guests.get(id)
    return container.runs if container is not None else view.status_of(id).is_running_or_serves_early


def memberships(view: View, task: Task | AttachedContainer) -> dict[ServiceKey, NetworkMember]:
    """Return the addresses and load-balancing state of a task or standalone container on each of its networks, by (network,
    service), in the form sent to the node that runs it.
    """
    if isinstance(task, AttachedContainer):
        return {(one.network, ServiceId(task.id)): _container_member(task, one) for one in task.attachments}
    if not task.attachments or not task.node_id:
        return {}
    status = view.status_of(task.id)
    if status.state < TaskState.ASSIGNED:
        return {}
    held = attachments_held(task, status)
    hostname = _hostname(view, task) if held else ""
    is_starting = status.state is TaskState.STARTING and task.desired <= TaskState.COMPLETE
    member = NetworkMember(
        task_id=task.id,
        node_id=task.node_id,
        slot=task.slot,
        balanced=task.desired <= TaskState.COMPLETE and not task.is_withdrawn,
        hostname=hostname,
        is_standby=is_starting and _is_reached_before_health(view, task),
        seeks_peers=is_starting and bool(status.missing_ports),
        relieves=relieved_task(view, task),
        also_relieves=relieved_moving_task(view, task),
    )
    return {(attachment.network, task.service_id): _with_addresses(member, attachment) for attachment in held}


def _is_reached_before_health(view: View, task: Task) -> bool:
    """Return True under Compose's rules, and for members, whose health checks may need each other."""
    row, service = view.specs.get(task.spec), view.services.get(task.service_id)
    return (row is not None and bool(row.spec.lifecycle)) or (service is not None and has_members(view, service))


def member_hostnames(service: Service, spec: TaskSpec) -> tuple[str, ...]:
    """Return the host names by which others know a service's members, even while those have no task."""
    template = spec.container.hostname
    if ".Task.Slot" not in template and not service.settings.update_group:
        return ()
    names = (with_slot(template, service.name, slot + 1) for slot in range(min(service.settings.replicas, HOSTNAMES_MAX)))
    return tuple(dict.fromkeys(name for name in names if name and "{{" not in name))


def _hostname(view: View, task: Task) -> str:
    """Return the task's host name, with its template expanded. An invalid template fails the task on its node."""
    row, service, node = view.specs.get(task.spec), view.services.get(task.service_id), view.node_statuses.get(task.node_id)
    if row is None:
        return ""
    if "{{" not in (name := row.spec.container.hostname):
        return name or borrowed_hostname(view, task)
    if service is None or node is None:
        return ""
    labels, ports = (earlier_version(service, task) or service).settings.labels, row.spec.ports
    identity = TaskIdentity(task.id, task.slot, task.node_id, service.id, service.name, labels)
    try:
        return render(parse(name), template_values(identity, node.description, ports[0].target if ports else 0))
    except TemplateError:
        return ""


def _container_member(container: AttachedContainer, attachment: Attachment) -> NetworkMember:
    v4, v6 = bare_addresses(attachment)
    return NetworkMember(task_id=container.id, node_id=container.node_id, slot=0, v4=v4, v6=v6, balanced=container.runs)


def _with_addresses(member: NetworkMember, attachment: Attachment) -> NetworkMember:
    v4, v6 = bare_addresses(attachment)
    return msgspec.structs.replace(member, v4=v4, v6=v6)


def bare_addresses(attachment: Attachment | None) -> tuple[str, str]:
    """Return an attachment's IPv4 and IPv6 addresses without prefix lengths."""
    return (attachment.v4.partition("/")[0], attachment.v6.partition("/")[0]) if attachment is not None else ("", "")
