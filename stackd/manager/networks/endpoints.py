"""Which tasks are on which networks, as the nodes are told: by those of each node, and by all that others can reach.

A task of another node is a member from when it has a node until its addresses are free, so that its answers find their way. It
gets new connections while it runs, as long as its node isn't known to be down. One that is down may just be cut off from the
managers: what runs there still reaches the others.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from ipaddress import ip_address

import msgspec

from stackd.api.agent.messages import KNOWS_NETWORKS, SPANS_NETWORKS
from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.state.addresses import attachments_held
from stackd.engine.state.model import Guest, Task
from stackd.engine.state.nodekeys import key_of, next_key_of
from stackd.engine.state.status import NodeStatus, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import Attachment, NodeState
from stackd.engine.state.view import View
from stackd.manager.networks.proxy_endpoints import ENTRY, Doorways, guest_of, members_of
from stackd.net.desired_state import Member, Peer
from stackd.net.overlay.wireguard import inner_address

Place = tuple[NetworkId, ServiceId]
"""A service on a network."""

Part = tuple[ServiceId, TaskId]
"""A task of a service on a network."""

ITSELF = TaskId("")
"""In place of a task: the service itself."""

WHOLE: Part = (ServiceId(""), ITSELF)
"""The network itself, with all services."""

KEYS: Part = (ServiceId(""), TaskId("keys"))
"""The keys of nodes, for all encrypted networks; the networks themselves are as they were."""

Change = tuple[NetworkId, Part]


class Members:
    """The tasks of any number of nodes, by network and service."""

    def __init__(self) -> None:
        self._places: dict[TaskId, Mapping[Place, Member]] = {}
        self._members: dict[NetworkId, dict[ServiceId, dict[TaskId, Member]]] = {}

    @property
    def networks(self) -> Set[NetworkId]:
        """Those that have a task."""
        return self._members.keys()

    def of(self, network: NetworkId, service: ServiceId) -> Iterable[Member]:
        return self._members.get(network, {}).get(service, {}).values()

    def one(self, network: NetworkId, part: Part) -> Member | None:
        service, task_id = part
        return self._members.get(network, {}).get(service, {}).get(task_id)

    def put(self, task_id: TaskId, present: Mapping[Place, Member]) -> set[Change]:
        """This is where a task is a member now; returns where that is news."""
        before = self._places.pop(task_id, {})
        if present:
            self._places[task_id] = present
        changed = {place for place in before.keys() | present.keys() if before.get(place) != present.get(place)}
        for network, service in changed:
            members = self._members.setdefault(network, {}).setdefault(service, {})
            if (network, service) in present:
                members[task_id] = present[network, service]
                continue
            del members[task_id]
            if not members:
                del self._members[network][service]
            if not self._members[network]:
                del self._members[network]
        return {(network, (service, task_id)) for network, service in changed}


class Everywhere:
    """The tasks on all nodes whose networks lead to others."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._hosts: dict[NodeId, str] = {}
        self._keys: dict[NodeId, tuple[str, str]] = {}
        """The one that counts, and the next one."""
        self._encrypted: dict[NetworkId, bool] = {}
        self._down: set[NodeId] = set()
        self._members = Members()
        self.doorways = Doorways(view)
        for status in view.node_statuses.values():
            self._look_at_node(status.id)

    @property
    def peers(self) -> tuple[Peer, ...]:
        """The nodes that can encrypt."""
        return tuple(
            Peer(host=self._hosts[node], key=key, next=coming)
            for node, (key, coming) in sorted(self._keys.items())
            if node in self._hosts
        )

    def _host(self, node_id: NodeId, network: NetworkId) -> str:
        """Where others reach the tasks of a node on a network; "" if they don't."""
        host = self._hosts.get(node_id, "")
        if not host or not self._is_encrypted(network):
            return host
        return inner_address(host) if node_id in self._keys else ""

    def _is_encrypted(self, network: NetworkId) -> bool:
        """Also of a network that was removed while tasks are still stopping there. One that was never seen may be."""
        status = self._view.network_statuses.get(network)
        known = self._view.networks.get(status.name) if status is not None else None
        if known is not None and known.id == network:
            self._encrypted[network] = known.spec.is_encrypted
        return self._encrypted.get(network, True)

    def elsewhere(self, network: NetworkId, service: ServiceId, node_id: NodeId) -> list[Member]:
        """The tasks of a service that this node can reach on others."""
        if not self._host(node_id, network):
            return []
        return [member for member in self._members.of(network, service) if member.node_id != node_id]

    def one_elsewhere(self, network: NetworkId, part: Part, node_id: NodeId) -> Member | None:
        """A task if this node can reach it on another one."""
        member = self._members.one(network, part) if self._host(node_id, network) else None
        return member if member is not None and member.node_id != node_id else None

    def notice(self, changes: Changes) -> set[Change]:
        """An entry was applied: where tasks have come, gone or changed."""
        changed: set[Change] = set()
        tasks: dict[TaskId, None] = {}
        for row in changes.puts:
            match row:
                case Task() | TaskStatus() | Guest():
                    tasks[row.id] = None
                case NodeStatus():
                    changed |= self._look_at_node(row.id)
                case _:
                    pass
        for table, key in changes.deletes:
            if table in ("tasks", "guests"):
                tasks[TaskId(key)] = None
            elif table == "node_statuses":
                changed |= self._look_at_node(NodeId(key))
        for task_id in tasks:
            changed |= self._look_at_task(task_id)
        for network, node_id in self.doorways.notice(changes):
            changed |= {(network, (ENTRY, guest_of(node_id))), *self._look_at_entry(node_id)}
        return changed

    def _look_at_entry(self, node_id: NodeId) -> set[Change]:
        present = members_of(self.doorways.of(node_id), node_id) if node_id in self._hosts else {}
        return self._members.put(
            guest_of(node_id),
            {
                place: msgspec.structs.replace(member, host=host)
                for place, member in present.items()
                if (host := self._host(node_id, place[0]))
            },
        )

    def _look_at_node(self, node_id: NodeId) -> set[Change]:
        status = self._view.node_statuses.get(node_id)
        host, keys, down = host_of(status), (key_of(status), next_key_of(status)), is_down(status)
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
        changed = {change for one in holders_on(self._view, node_id) for change in self._look_at_task(one.id)}
        changed |= self._look_at_entry(node_id)
        return changed | rekeyed | {(network, WHOLE) for network, _ in changed}  # the node itself may reach others from now on

    def _look_at_task(self, task_id: TaskId) -> set[Change]:
        task = holder(self._view, task_id)
        if task is None or task.node_id not in self._hosts:
            return self._members.put(task_id, {})
        runs = is_running(self._view, task_id) and task.node_id not in self._down
        return self._members.put(
            task_id,
            {
                place: msgspec.structs.replace(member, host=host, balanced=member.balanced and runs)
                for place, member in memberships(self._view, task).items()
                if (host := self._host(task.node_id, place[0]))
            },
        )


def host_of(status: NodeStatus | None) -> str:
    """Where other nodes reach the tasks of a node; "" if they don't."""
    if status is None or not {KNOWS_NETWORKS, SPANS_NETWORKS} <= set(status.description.features):
        return ""
    return address_of(status)


def is_down(status: NodeStatus | None) -> bool:
    """Whether a node gets no new connections. One that is out of touch for a moment isn't down."""
    return status is not None and status.state is NodeState.DOWN


def address_of(status: NodeStatus) -> str:
    """Where other nodes reach this one; "" if they can't."""
    try:
        address = ip_address(status.address)
    except ValueError:
        return ""  # a cluster of one, or a host that is known by its name alone
    return "" if address.is_loopback or address.is_unspecified else str(address)


def holder(view: View, id: TaskId) -> Task | Guest | None:
    """Who may be on networks: a task, or a container that somebody has attached. That one is a service of its own."""
    return view.tasks.get(id) or view.guests.get(id)


def holders_on(view: View, node_id: NodeId) -> Iterable[Task | Guest]:
    """All of one node."""
    return (*view.tasks_of_node(node_id), *view.guests_on(node_id))


def is_running(view: View, id: TaskId) -> bool:
    guest = view.guests.get(id)
    return guest.runs if guest is not None else view.status_of(id).state is TaskState.RUNNING


def memberships(view: View, task: Task | Guest) -> dict[Place, Member]:
    """Where a task is a member, as its own node is told."""
    if isinstance(task, Guest):
        return {(one.network, ServiceId(task.id)): _guest_member(task, one) for one in task.attachments}
    if not task.attachments or not task.node_id:
        return {}
    status = view.status_of(task.id)
    if status.state < TaskState.ASSIGNED:
        return {}
    held = attachments_held(task, status)
    hostname = _hostname(view, task) if held else ""
    return {(one.network, task.service_id): _member(task, one, hostname) for one in held}


def _hostname(view: View, task: Task) -> str:
    """The one that the service names; a template is filled in on the node alone."""
    row = view.specs.get(task.spec)
    name = row.spec.container.hostname if row is not None else ""
    return "" if "{{" in name else name


def _guest_member(guest: Guest, attachment: Attachment) -> Member:
    v4, v6 = bare(attachment)
    return Member(task_id=guest.id, node_id=guest.node_id, slot=0, v4=v4, v6=v6, balanced=guest.runs)


def _member(task: Task, attachment: Attachment, hostname: str) -> Member:
    v4, v6 = bare(attachment)
    return Member(
        task_id=task.id,
        node_id=task.node_id,
        slot=task.slot,
        v4=v4,
        v6=v6,
        balanced=task.desired <= TaskState.COMPLETE,
        hostname=hostname,
    )


def bare(attachment: Attachment | None) -> tuple[str, str]:
    """The addresses of an attachment without their prefixes."""
    return (attachment.v4.partition("/")[0], attachment.v6.partition("/")[0]) if attachment is not None else ("", "")
