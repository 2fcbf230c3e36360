"""The managers' description of a node's networks, corrected with what the node knows about its own tasks. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from stackd.base.ids import NetworkId, ServiceId, TaskId
from stackd.net.desired_state import DesiredNetwork, DesiredNetworks, NetworkMember, NetworkService
from stackd.net.overlay.load_balancer import VipBackends, relieved_by, service_backends, waiting_vips


@dataclass(frozen=True, slots=True)
class LocalTaskStatus:
    """The health and network interfaces of a task on this node, as the node observes them, without waiting for the managers.

    `serves`: it is running and healthy. `networks`: those on which it has an interface. `address`: its address on the
    node-local bridge, or "". `hostname`: its host name, if managers don't know it.
    """

    serves: bool
    networks: frozenset[NetworkId]
    address: str = ""
    hostname: str = ""


ABSENT = LocalTaskStatus(serves=False, networks=frozenset())


class _Corrected(NamedTuple):
    """A cache entry for one service on a network: as the managers describe it, and as corrected with the status of this node's
    own tasks. `tasks` has both versions of each task.
    """

    described: NetworkService
    tasks: Mapping[TaskId, tuple[NetworkMember, NetworkMember]]
    service: NetworkService
    backends: VipBackends
    retiring: frozenset[str]


class _CorrectedNetwork(NamedTuple):
    """The same for a whole network."""

    described: DesiredNetwork
    services: Mapping[ServiceId, _Corrected]
    tasks: frozenset[TaskId]
    network: DesiredNetwork
    backends: VipBackends
    waiting: frozenset[str]
    retiring: frozenset[str]


class EffectiveNetworks:
    """The overlay networks as DNS and load balancing use them: the managers' description, corrected with the status of local
    tasks. `refresh` recomputes only the changed networks, services and tasks.
    """

    def __init__(self) -> None:
        self.networks: DesiredNetworks = {}
        self.backends: Mapping[NetworkId, VipBackends] = {}
        self.waiting: Mapping[NetworkId, frozenset[str]] = {}
        self.retiring: Mapping[NetworkId, frozenset[str]] = {}
        """The addresses of the local tasks that still serve, although the managers have taken them out of load balancing."""
        self._local: dict[TaskId, LocalTaskStatus] = {}
        self._changed_tasks: set[TaskId] = set()
        self._corrected: dict[NetworkId, _CorrectedNetwork] = {}

    def set_status(self, task_id: TaskId, status: LocalTaskStatus | None) -> None:
        """Record the status of a local task for the next `refresh`. None means that the task is gone."""
        self._changed_tasks.add(task_id)
        if status is None:
            self._local.pop(task_id, None)
        else:
            self._local[task_id] = status

    def refresh(self, desired: DesiredNetworks) -> bool:
        """Compute `networks` and `backends` from the managers' description. Return True if they have changed."""
        self._corrected = {id: self._correct(network) for id, network in desired.items()}
        self._changed_tasks.clear()
        networks = {id: one.network for id, one in self._corrected.items()}
        retiring = {id: one.retiring for id, one in self._corrected.items()}
        if (networks, retiring) == (self.networks, self.retiring):
            return False
        self.networks, self.retiring = networks, retiring
        self.waiting = {id: one.waiting for id, one in self._corrected.items()}
        self.backends = {id: one.backends for id, one in self._corrected.items()}
        return True

    def _correct(self, network: DesiredNetwork) -> _CorrectedNetwork:
        before = self._corrected.get(network.id)
        if before is not None and before.described is network and before.tasks.isdisjoint(self._changed_tasks):
            return before
        known = before.services if before is not None else {}
        services = {}
        for described in network.services:
            one = known.get(described.id)
            if one is None or one.described is not described or not one.tasks.keys().isdisjoint(self._changed_tasks):
                one = self._correct_service(network.id, described, one)
            services[described.id] = one
        corrected = msgspec.structs.replace(network, services=tuple(one.service for one in services.values()))
        return _CorrectedNetwork(
            described=network,
            services=services,
            tasks=frozenset().union(*(one.tasks for one in services.values())),
            network=corrected,
            backends={address: tasks for one in services.values() for address, tasks in one.backends.items()},
            waiting=waiting_vips(corrected),
            retiring=frozenset().union(*(one.retiring for one in services.values())),
        )

    def _correct_service(self, network: NetworkId, described: NetworkService, known: _Corrected | None) -> _Corrected:
        before, tasks = known.tasks if known else {}, {}
        for member in described.members:
            pair = before.get(id := member.task_id)
            if pair is None or pair[0] is not member or id in self._changed_tasks:
                pair = member, _member_with_status(network, member, self._local.get(id, ABSENT))
            tasks[id] = pair
        service = msgspec.structs.replace(described, members=tuple([corrected for _, corrected in tasks.values()]))
        relieved = relieved_by(service.members)
        unused = (member for member in service.members if not member.balanced or member.task_id in relieved)
        retiring = (member for member in unused if self._local.get(member.task_id, ABSENT).serves)
        addresses = frozenset(address for one in retiring for address in (one.v4, one.v6) if address)
        return _Corrected(described, tasks, service, service_backends(service), addresses)


def with_local_status(network: DesiredNetwork, local: Mapping[TaskId, LocalTaskStatus]) -> DesiredNetwork:
    """Return the managers' description of a network, corrected with the health and addresses of a node's own tasks."""
    services = tuple(_service_with_status(network.id, service, local) for service in network.services)
    return msgspec.structs.replace(network, services=services)


def _service_with_status(
    network: NetworkId, service: NetworkService, local: Mapping[TaskId, LocalTaskStatus]
) -> NetworkService:
    members = tuple(_member_with_status(network, member, local.get(member.task_id, ABSENT)) for member in service.members)
    return msgspec.structs.replace(service, members=members) if members != service.members else service


def _member_with_status(network: NetworkId, member: NetworkMember, status: LocalTaskStatus) -> NetworkMember:
    """Correct the managers' record of a task on a network with the health and interfaces that this node observes. Tasks on
    other nodes are returned unchanged.

    A task without an interface on the network, like one that was started while the overlay was unavailable, is reached over
    the node-local bridge.
    """
    if member.host:
        return member
    balanced = member.balanced and status.serves
    if status.hostname and not member.hostname:
        member = msgspec.structs.replace(member, hostname=status.hostname)
    if network not in status.networks:
        return msgspec.structs.replace(member, v4=status.address, v6="", balanced=balanced)
    return msgspec.structs.replace(member, balanced=balanced) if balanced != member.balanced else member
