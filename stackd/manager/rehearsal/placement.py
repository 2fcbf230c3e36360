"""Chooses the data and the nodes of a rehearsal. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.engine.slots.slots import node_matches
from stackd.engine.state.disks import FILLING_PERCENT
from stackd.engine.state.node_features import LEVEL_7_SPECS
from stackd.engine.state.persistent_volumes import persistent_volumes
from stackd.engine.state.stack_data import copies_in_use
from stackd.engine.state.status import NodeStatus, Volume
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.manager.rehearsal.copy import executor_of
from stackd.spec.stack import ServiceSpec

_ISOLATES = frozenset({LEVEL_7_SPECS, CLUSTER_NETWORKS_FEATURE})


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
    users = [one for one in services if persistent_volumes(one.task)]
    able = [one for one in _nodes_for(view, users) if BACKUP_FEATURE in one.description.features]
    if not able:
        raise Refused("rehearsal.refused", "restic is not installed on any node that can run the copy")
    size = sum(copy.backup.size_bytes for copy in copies if copy.backup is not None)
    if not (roomy := [one.id for one in able if _has_room(one, size)]):
        raise Refused("rehearsal.refused", f"the copy would fill the disk of each possible node beyond {FILLING_PERCENT}%")
    return sorted(roomy, key={copy.node_id for copy in copies}.__contains__)


def place_services(view: View, services: Sequence[ServiceSpec], data_node: NodeId) -> dict[str, NodeId]:
    """Return a node for each service: the one with the data, unless its constraints rule that out."""
    possible = {one.name: [status.id for status in _nodes_for(view, [one])] for one in services}
    nodes = {name: data_node if data_node in ids else ids[0] for name, ids in possible.items()}
    return {one.name: nodes[one.task.network_of or one.name] for one in services}


def _nodes_for(view: View, services: Sequence[ServiceSpec]) -> list[NodeStatus]:
    found = [
        status
        for status in view.node_statuses.values()
        if status.state is NodeState.READY and _ISOLATES.issubset(status.description.features)
        if (node := view.nodes.get(status.id)) is not None and node.availability is Availability.ACTIVE
        if all(executor_of(one.task) in status.description.executors for one in services)
        if all(node_matches(view, one.task, status.id) for one in services)
    ]
    if not found:
        names = ", ".join(one.name for one in services)
        raise Refused("rehearsal.refused", f"no available node meets the constraints of {names} and can isolate a copy")
    return sorted(found, key=lambda status: (len(view.tasks_of_node(status.id)), status.id))


def _has_room(status: NodeStatus, size_bytes: int) -> bool:
    disks = status.description.disks
    return all(100 * (one.used_bytes + size_bytes) < FILLING_PERCENT * (one.used_bytes + one.free_bytes) for one in disks)
