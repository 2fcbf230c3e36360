"""Computation of the network updates for one agent, by comparison with what was already sent. No I/O.

Service names and virtual IPs are the same for every node, so they are kept once in the `NetworkDirectory`. A node is sent the
networks that its tasks are attached to, with all their services and the tasks that it can reach. Without overlay support in the
kernel, those are only its own tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set

import msgspec

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.slots.ordering.stop_order import is_ready_to_stop
from stackd.engine.slots.routes.request_waits import connections_wait
from stackd.engine.state.limited_access import limited_deployers
from stackd.engine.state.model import AttachedContainer, Cluster, Network, Service, Stack, Task, User
from stackd.engine.state.networks.encryption import current_stage
from stackd.engine.state.networks.properties import has_managed_addresses
from stackd.engine.state.sources.ownership import is_preview
from stackd.engine.state.status import Endpoint, NetworkStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.engine.state.view import View
from stackd.manager.core.faults import FaultLog, Work
from stackd.manager.networks.endpoints import (
    EVERY_NODE,
    ITSELF,
    KEYS,
    WHOLE,
    Change,
    ClusterEndpoints,
    MemberIndex,
    MemberKey,
    bare_addresses,
    endpoint_owners_on,
    find_endpoint_owner,
    member_hostnames,
    memberships,
)
from stackd.manager.networks.proxy_endpoints import PROXY_SERVICE, PROXY_SERVICE_ID, proxy_memberships, proxy_task_id
from stackd.manager.networks.waiting_services import WaitingServices
from stackd.net.desired_state import (
    NO_ENCRYPTION,
    DesiredEncryption,
    DesiredNetwork,
    DesiredNetworks,
    NetworkMember,
    NetworkService,
    NodeNetworks,
    Subnet,
    merge_update,
)

Changed = Mapping[NetworkId, Set[MemberKey]]
"""The services and tasks that changed, by network ID. The special key `WHOLE` means that the network itself changed."""


class NetworkDirectory:
    """Cluster-wide index of networks, their services and their tasks, from which each node's network updates are computed. It
    omits tasks that other nodes cannot reach.
    """

    def __init__(self, view: View, faults: FaultLog | None = None) -> None:
        self._view = view
        self._faults = faults or FaultLog(strict=True)
        self.endpoints = ClusterEndpoints(view, self._faults)
        self._waiting = WaitingServices(view, self._faults, connections_wait)
        self._networks: dict[NetworkId, DesiredNetwork] = {}
        self._path_mtu = view.cluster.path_mtu if view.cluster is not None else 0
        self._services: dict[NetworkId, dict[ServiceId, NetworkService]] = {}
        self._networks_by_service: dict[ServiceId, frozenset[NetworkId]] = {}
        for status in view.network_statuses.values():
            self._update_network(status.id, status.name)
        for service in view.services.values():
            self._update_service(service.id)
        for guest in view.guests.values():
            self._update_service(ServiceId(guest.id))
        for status in view.network_statuses.values():
            self._update_proxy_service(status.id)

    def network(self, id: NetworkId) -> DesiredNetwork | None:
        return self._networks.get(id)

    def services(self, network: NetworkId) -> Mapping[ServiceId, NetworkService]:
        return self._services.get(network, {})

    def notice(self, changes: Changes) -> Changed:
        """Update the index of networks and services from an applied Raft log entry, and return what changed."""
        changed: dict[NetworkId, set[MemberKey]] = {}
        for network, part in self.endpoints.notice(changes):
            changed.setdefault(network, set()).add(part)
            if part[0] == PROXY_SERVICE_ID:
                self._update_proxy_service(network)
        services = dict.fromkeys(sorted(self._waiting.notice(changes)))
        for row in changes.puts:
            match row:
                case Network() | NetworkStatus():
                    if self._update_network(row.id, row.name):
                        changed.setdefault(row.id, set()).add(WHOLE)
                case Cluster() if row.path_mtu != self._path_mtu:
                    self._path_mtu = row.path_mtu
                    for network, known in tuple(self._networks.items()):
                        self._networks[network] = msgspec.structs.replace(known, path_mtu=row.path_mtu)
                        changed.setdefault(network, set()).add(WHOLE)
                case Service():
                    services[row.id] = None
                case Task() if self._is_shutting_down(row.service_id):
                    services[row.service_id] = None  # it may have begun or ceased to wait for its dependents
                case Endpoint():
                    services[row.service_id] = None
                case AttachedContainer():
                    services[ServiceId(row.id)] = None
                case _:
                    pass
        services.update(
            (ServiceId(key), None) for table, key in changes.deletes if table in ("services", "endpoints", "guests")
        )
        for table, key in changes.deletes:
            if table == "network_statuses":
                self._networks.pop(NetworkId(key), None)
        services |= dict.fromkeys(self._with_other_owners(changes))
        for id in services:
            for network in self._update_service(id):
                changed.setdefault(network, set()).add((id, ITSELF))
        for network in changed:
            if not self._services.get(network):
                self._services.pop(network, None)
        return changed

    def _is_shutting_down(self, id: ServiceId) -> bool:
        service = self._view.services.get(id)
        return service is not None and service.is_shutting_down

    def _with_other_owners(self, changes: Changes) -> list[ServiceId]:
        """Return the services whose limited users, or whose status as a preview, may have changed."""
        if any(isinstance(row, User) for row in changes.puts) or any(table == "users" for table, _ in changes.deletes):
            return list(self._networks_by_service)
        return [one.id for row in changes.puts if isinstance(row, Stack) for one in self._view.services_of_stack(row.name)]

    def _update_network(self, id: NetworkId, name: str) -> bool:
        """Update one network in the cluster-wide index, and return True if it changed."""
        status, network = self._view.network_statuses.get(id), self._view.networks.get(name)
        if status is None or network is None or network.id != id:
            return False  # keep the last state for tasks that are still attached
        current = DesiredNetwork(
            id=id,
            name=network.name,
            stack=network.stack,
            internal=network.spec.internal,
            subnets=tuple(Subnet(subnet=pool.subnet, gateway=pool.gateway) for pool in status.pools),
            vni=status.vni,
            encrypted=network.spec.is_encrypted,
            path_mtu=self._path_mtu,
        )
        if self._networks.get(id) == current:
            return False
        self._networks[id] = current
        return True

    def _update_proxy_service(self, network: NetworkId) -> None:
        services = self._services.setdefault(network, {})
        if self.endpoints.proxy_endpoints.on(network):
            services[PROXY_SERVICE_ID] = PROXY_SERVICE
        else:
            services.pop(PROXY_SERVICE_ID, None)

    def _update_service(self, id: ServiceId) -> list[NetworkId]:
        """Update one service in the cluster-wide network index, and return the networks on which it changed."""
        work = Work("dispatcher", f"add service {id} to its networks", id, (Service, id))
        current = self._faults.attempt(work, lambda: dict(self._entries(id)), lambda _: {})
        before = self._networks_by_service.get(id, frozenset())
        changed = [network for network in before if network not in current]
        for network in changed:
            del self._services[network][id]
        for network, service in current.items():
            known = self._services.setdefault(network, {})
            if known.get(id) != service:
                known[id] = service
                changed.append(network)
        if current:
            self._networks_by_service[id] = frozenset(current)
        else:
            self._networks_by_service.pop(id, None)
        return changed

    def _entries(self, id: ServiceId) -> Iterable[tuple[NetworkId, NetworkService]]:
        if (guest := self._view.guests.get(id)) is not None:
            for held in guest.attachments:
                yield held.network, NetworkService(id=id, name=guest.name, stack="", aliases=guest.aliases_on(held.network))
        service = self._view.services.get(id)
        row = self._view.specs.get(service.spec) if service is not None else None
        if service is None or row is None:
            return
        # A removed database keeps its names while its dependents finish their jobs. They then lead directly to its tasks.
        if service.is_shutting_down and not is_ready_to_stop(self._view, service):
            return
        # The record of a removed stack may be gone, and with it the fact that it was a preview.
        has_weak_claim = service.is_shutting_down or is_preview(self._view, service.stack)
        endpoint = self._view.endpoints.get(id)
        virtual = {one.network: one for one in endpoint.virtual} if endpoint is not None else {}
        for attachment in row.spec.networks:
            network = self._view.networks.get(attachment.network)
            if network is None or not has_managed_addresses(network.spec):
                continue
            v4, v6 = bare_addresses(virtual.get(network.id))
            yield (
                network.id,
                NetworkService(
                    id=id,
                    name=service.name,
                    stack=service.stack,
                    aliases=attachment.aliases,
                    v4=v4,
                    v6=v6,
                    limited_users=limited_deployers(self._view, service.stack),
                    hostnames=member_hostnames(service, row.spec),
                    is_preview=has_weak_claim,
                    waits=id in self._waiting.ids,
                ),
            )


def _nameless_service(id: ServiceId) -> NetworkService:
    """Return an entry that only carries the addresses of a service's tasks.

    Every release of the agent needs some name. As in a preview, the tasks' host names yield to those of other services.
    """
    return NetworkService(id=id, name=f"{id}.stackd", stack="", is_preview=True)


class NodeNetworkUpdates:
    """Tracks which networks, services and task addresses one node's agent has been sent in its current session, and computes
    the messages that bring it up to date.
    """

    def __init__(
        self, view: View, node_id: NodeId, directory: NetworkDirectory, networks_changed: Callable[[], None] = lambda: None
    ) -> None:
        """Create the tracker for one session. `networks_changed` is called before a message is computed, when `networks` may
        have changed.
        """
        self._networks_changed = networks_changed
        self._view = view
        self._node_id = node_id
        self._directory = directory
        self._generation = 0
        self._own = MemberIndex()
        self._sent_peers = NO_ENCRYPTION
        self._sent_containers: tuple[AttachedContainer, ...] = ()
        self._sent: set[NetworkId] = set()
        self._changed: set[Change] = set()

    @property
    def networks(self) -> Set[NetworkId]:
        """Return the networks that the node uses. `mark` ignores changes of other networks."""
        return self._own.networks

    def complete(self) -> NodeNetworks:
        """Return the first network message of an agent's session, with the full state of all networks that the node's tasks
        use.
        """
        for one in endpoint_owners_on(self._view, self._node_id):
            self._update_task(one.id)
        self._update_task(proxy_task_id(self._node_id))
        self._networks_changed()
        self._changed.clear()
        self._sent = set(self._own.networks)
        return self._message(complete=True, networks=[self._whole(id) for id in sorted(self._sent)])

    def desired(self) -> DesiredNetworks:
        """Return the full desired state of the node's networks, for inspection. This does not affect which updates the agent is
        sent next.
        """
        return merge_update({}, NodeNetworkUpdates(self._view, self._node_id, self._directory).complete())

    def mark(self, changed: Changed) -> bool:
        """Remember which services and tasks changed, to send them to the agent later. Return True if any is on a network that
        this node uses. The cost depends only on the node's networks.
        """
        guest = proxy_task_id(self._node_id)
        if any((PROXY_SERVICE_ID, guest) in parts for parts in changed.values()):
            self._update_task(guest)
        ours = self._own.networks & changed.keys()
        self._changed.update((network, part) for network in ours for part in changed[network] if part != KEYS)
        return bool(ours) or EVERY_NODE in changed

    def changes(self, touched: Iterable[TaskId]) -> NodeNetworks | None:
        """Return the next incremental network message for the agent, or None if nothing differs. It covers the changes passed
        to `mark` and the node's own tasks in `touched`.
        """
        for task_id in touched:
            self._update_task(task_id)
        self._networks_changed()
        changed, self._changed = self._changed, set()
        dropped = tuple(sorted(self._sent - self._own.networks))
        by_network: dict[NetworkId, set[MemberKey]] = {}
        for network, part in changed:
            if network in self._own.networks:
                by_network.setdefault(network, set()).add(part)
        networks = [
            self._part(network, parts) if network in self._sent and WHOLE not in parts else self._whole(network)
            for network, parts in sorted(by_network.items())
        ]
        self._sent = set(self._own.networks)
        if not (networks or dropped or self._peers() != self._sent_peers or self._containers() != self._sent_containers):
            return None
        return self._message(complete=False, networks=networks, dropped=dropped)

    def _peers(self) -> DesiredEncryption:
        """Return the WireGuard peers and the state of their keys, or nothing if the node has no traffic to encrypt."""
        cluster = self._view.cluster
        stage = current_stage(self._view)
        heads = (self._directory.network(network) for network in self._own.networks)
        if stage is TunnelStage.OFF and not any(head is not None and head.encrypted for head in heads):
            return NO_ENCRYPTION
        key_round = cluster.key_round if cluster is not None else 0
        return DesiredEncryption(peers=self._directory.endpoints.peers, key_round=key_round, stage=stage)

    def _containers(self) -> tuple[AttachedContainer, ...]:
        return tuple(sorted(self._view.attached_containers_on(self._node_id), key=lambda guest: guest.id))

    def knows(self, task_id: TaskId) -> bool:
        """Return True if `task_id` identifies a standalone container on a cluster network that the agent has been told
        about.
        """
        return any(guest.id == task_id for guest in self._sent_containers)

    def _message(
        self, *, complete: bool, networks: Iterable[DesiredNetwork | None], dropped: tuple[NetworkId, ...] = ()
    ) -> NodeNetworks:
        self._generation += 1
        known = tuple(network for network in networks if network is not None)
        before, self._sent_peers = self._sent_peers, self._peers()
        peers_changed = complete or self._sent_peers != before
        previous_containers, self._sent_containers = self._sent_containers, self._containers()
        guests = self._sent_containers if complete or self._sent_containers != previous_containers else None
        return NodeNetworks(
            generation=self._generation,
            complete=complete,
            networks=known,
            dropped=dropped,
            peers=self._sent_peers.peers if peers_changed else None,
            guests=guests,
            key_round=self._sent_peers.key_round,
            tunnel_stage=self._sent_peers.stage,
        )

    def _whole(self, network: NetworkId) -> DesiredNetwork | None:
        head = self._directory.network(network)
        if head is None:
            return None
        with_tasks = self._own.services_on(network) | self._directory.endpoints.services_on(network)
        services = self._services(network, {*self._directory.services(network), *with_tasks})
        ordered = sorted(services.values(), key=lambda service: (service.name, service.id))
        return msgspec.structs.replace(head, services=tuple(self._with_members(head, service) for service in ordered))

    def _part(self, network: NetworkId, parts: set[MemberKey]) -> DesiredNetwork | None:
        """Return an incremental update of one network for the agent, which contains only the changed services and tasks in
        `parts`.
        """
        head = self._directory.network(network)
        if head is None:
            return None
        tasks: dict[ServiceId, set[TaskId]] = {}
        for service, task in sorted(parts):
            tasks.setdefault(service, set()).add(task)
        services = self._services(network, tasks)
        return msgspec.structs.replace(
            head,
            services=tuple(self._with_changed(head, services[id], several) for id, several in tasks.items() if id in services),
            complete=False,
            gone=tuple(id for id in tasks if id not in services),
        )

    def _services(self, network: NetworkId, ids: Iterable[ServiceId]) -> dict[ServiceId, NetworkService]:
        """Return the entries of those services in `ids` that are on a network.

        A service that was removed, or has left the network, stays without its names until its last task there has ended.
        Otherwise other nodes couldn't route packets to those tasks, and their open connections would hang.
        """
        named = self._directory.services(network)
        found = {}
        for id in ids:
            if id in named:
                found[id] = named[id]
            elif id in self._own.services_on(network) or id in self._directory.endpoints.services_on(network):
                found[id] = _nameless_service(id)
        return found

    def _with_changed(self, network: DesiredNetwork, service: NetworkService, tasks: set[TaskId]) -> NetworkService:
        """Return a service's part of an incremental network update: only its changed `tasks`, or all its tasks if the service
        itself changed.
        """
        if ITSELF in tasks:
            return self._with_members(network, service)
        found = {task: self._member(network, (service.id, task)) for task in sorted(tasks)}
        return msgspec.structs.replace(
            service,
            members=tuple(member for member in found.values() if member is not None),
            complete=False,
            left=tuple(task for task, member in found.items() if member is None),
        )

    def _member(self, network: DesiredNetwork, part: MemberKey) -> NetworkMember | None:
        if member := self._own.one(network.id, part):
            return member
        return self._directory.endpoints.remote_member(network.id, part, self._node_id) if network.vni else None

    def _with_members(self, network: DesiredNetwork, service: NetworkService) -> NetworkService:
        members = list(self._own.of(network.id, service.id))
        if network.vni:
            members += self._directory.endpoints.remote_members(network.id, service.id, self._node_id)
        if not members:
            return service
        return msgspec.structs.replace(service, members=tuple(sorted(members, key=lambda member: member.task_id)))

    def _update_task(self, task_id: TaskId) -> None:
        """Update the network memberships of a task that runs on this session's node."""
        if task_id == proxy_task_id(self._node_id):
            attachments = self._directory.endpoints.proxy_endpoints.of(self._node_id)
            self._changed |= self._own.put(task_id, proxy_memberships(attachments, self._node_id))
            return
        task = find_endpoint_owner(self._view, task_id)
        current = memberships(self._view, task) if task is not None and task.node_id == self._node_id else {}
        self._changed |= self._own.put(task_id, current)
