"""Chooses the data and the nodes of a rehearsal. No I/O."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.base.disks import FILLING_PERCENT
from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.engine.schedule.fit import Demand, why_unmet
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.status import NodeStatus, Volume
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_scope import anonymous_data
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.engine.state.volumes.stack_data import copies_in_use
from stackd.manager.rehearsal.copy import executor_of
from stackd.spec.stack import Mount, MountType, ServiceSpec


def with_anonymous_data(view: View, stack: str, service: ServiceSpec) -> ServiceSpec:
    """Mount the backed-up anonymous volumes of a service's first replica by their names, so that its copy gets their data."""
    deployed = view.service_named(view.full_service_name(stack, service.name))
    if deployed is None:
        return service
    copies = anonymous_data(view, deployed, service.task, slot=1)
    names = {copy.target: copy.name for copy in copies if copy.holders and copy.backup and copy.backup.snapshot}
    mounts = [mount for mount in service.task.container.mounts if mount.target not in names]
    mounts += (Mount(type=MountType.VOLUME, source=name, target=target) for target, name in sorted(names.items()))
    container = replace(service.task.container, mounts=tuple(mounts))
    return replace(service, task=replace(service.task, container=container))


def original_copies(view: View, stack: str, services: Sequence[ServiceSpec]) -> list[Volume]:
    """Return, for each volume of the services, the copy of the stack's first replica.

    Raises Refused unless all have a backup.
    """
    own, found = {row.name for row in view.services_of_stack(stack)}, []
    for name in sorted({name for one in services for name in persistent_volumes(one.task)}):
        slots = {one.slot: copy for copy in copies_in_use(view, [name]) for one in copy.holders if one.service in own}
        if not slots:
            raise Refused("rehearsal.refused", f"the volume {name} holds no data of {stack}")
        if (copy := slots[min(slots)]).backup is None or not copy.backup.snapshot:
            raise Refused("rehearsal.refused", f"{name} has no snapshot; run `stackd volume backup {name}`")
        found.append(copy)
    if not found:
        raise Refused("rehearsal.refused", "the services mount no volume, so there is no data to rehearse on")
    return found


def data_nodes(view: View, services: Sequence[ServiceSpec], copies: Sequence[Volume]) -> list[NodeId]:
    """Return the nodes that can restore the volumes and run their users, those without the originals first. Raises Refused if
    there is none.
    """
    able = [one for one in _nodes_for(view, _data_users(services), {}) if BACKUP_FEATURE in one.description.features]
    if not able:
        raise Refused("rehearsal.refused", "restic is not installed on any node that can run the copy")
    size = sum(copy.backup.size_bytes for copy in copies if copy.backup is not None)
    if not (roomy := [one.id for one in able if _has_room(one, size)]):
        raise Refused("rehearsal.refused", f"the copy would fill the disk of each possible node beyond {FILLING_PERCENT}%")
    return sorted(roomy, key={copy.node_id for copy in copies}.__contains__)


def place_services(view: View, services: Sequence[ServiceSpec], data_node: NodeId) -> dict[str, NodeId]:
    """Return a node for each service: the one with the data, unless it doesn't fit there. Raises Refused."""
    placed = {data_node: _data_users(services)}
    for owner in [one for one in services if not one.task.network_of and one not in placed[data_node]]:
        group = [one for one in services if owner.name in (one.name, one.task.network_of)]
        possible = [status.id for status in _nodes_for(view, group, placed)]
        placed.setdefault(data_node if data_node in possible else possible[0], []).extend(group)
    return {one.name: node_id for node_id, group in placed.items() for one in group}


def _data_users(services: Sequence[ServiceSpec]) -> list[ServiceSpec]:
    """Return the services that mount a volume, and those that share a network namespace with one."""
    owners = {one.task.network_of or one.name for one in services if persistent_volumes(one.task)}
    return [one for one in services if (one.task.network_of or one.name) in owners]


def _nodes_for(view: View, services: Sequence[ServiceSpec], placed: Mapping[NodeId, Sequence[ServiceSpec]]) -> list[NodeStatus]:
    """Return the nodes that can run copies of the services beside those already `placed`, the least loaded first."""
    reasons = {
        status: why_unmet(view, _demands((*placed.get(status.id, ()), *services)), status.id)
        for status in view.node_statuses.values()
        if status.state is NodeState.READY and CLUSTER_NETWORKS_FEATURE in status.description.features
    }
    if not (found := [status for status, why in reasons.items() if not why]):
        names, why = ", ".join(one.name for one in services), min(reasons.values(), default="none can isolate it")
        raise Refused("rehearsal.refused", f"no available node can run a copy of {names}: {why}")
    return sorted(found, key=lambda status: (len(view.tasks_of_node(status.id)), status.id))


def _demands(services: Sequence[ServiceSpec]) -> Iterator[Demand]:
    """Yield what the copies need of a node. They publish no ports, and jobs can take turns, so only the largest needs room."""
    jobs = [one for one in services if one.settings.mode in JOB_MODES]
    largest = max(jobs, key=lambda one: (one.task.reservations.memory_bytes, one.task.reservations.nano_cpus), default=None)
    for one in services:
        spec = replace(one.task, ports=(), networks=(), log=None, executor=executor_of(one.task))
        yield Demand(one.name, spec, int(one is largest or one not in jobs))


def _has_room(status: NodeStatus, size_bytes: int) -> bool:
    disks = status.description.disks
    return all(100 * (one.used_bytes + size_bytes) < FILLING_PERCENT * (one.used_bytes + one.free_bytes) for one in disks)
