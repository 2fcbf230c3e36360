"""Says which nodes can hold a copy of a mirror, why the others can't, and which of them a mirror gets. Read-only."""

from __future__ import annotations

import enum
from collections.abc import Collection, Sequence
from typing import NamedTuple

from stackd.base.formatting import format_binary_size
from stackd.base.ids import NodeId
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.locations import nodes_with_stale_copies, why_unavailable
from stackd.engine.state.mirrors.groups import VolumeGroup
from stackd.engine.state.mirrors.tasks import mirror_holding
from stackd.engine.state.model import Service
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.networks.encryption import current_stage
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import is_disputed, node_argument, unclaimed_copies
from stackd.engine.state.volumes.outside_data import containers_of, data_in
from stackd.engine.state.volumes.task_data import pinning_data

MIRRORS_MAX = 255
"""Number of mirrors in a cluster. Each has its own port and device."""


class ObstacleKind(enum.StrEnum):
    UNAVAILABLE = "unavailable"
    SUPPORT = "support"
    ENCRYPTION = "encryption"
    SPACE = "space"
    SERVICES = "services"


class CopyObstacle(NamedTuple):
    """The reason why a node can't hold a copy. `message` is a clause about the node."""

    kind: ObstacleKind
    message: str
    hint: str = ""


class Pairing(NamedTuple):
    """The nodes that a new mirror would get. Without a `primary`, `obstacle` says why. `secondary` may be "" too."""

    primary: NodeId = NodeId("")
    secondary: NodeId = NodeId("")
    obstacle: str = ""


def why_no_copy(
    view: View, node_id: NodeId, size_bytes: int, services: Sequence[Service], mirror: Mirror | None = None
) -> CopyObstacle | None:
    """Return why a node can't be given a copy of a new mirror or of `mirror`, and run its services, or None if it can."""
    node = view.nodes.get(node_id)
    if why := why_unavailable(view, node_id):
        return CopyObstacle(ObstacleKind.UNAVAILABLE, f"it {why}")
    if node is not None and node.leaving:
        return CopyObstacle(ObstacleKind.UNAVAILABLE, "it is leaving the cluster")
    if mirror is not None and node_id in mirror.discarded:
        return CopyObstacle(ObstacleKind.UNAVAILABLE, "it is deleting its former copy")
    if obstacle := why_unsupported(view, node_id) or why_no_room(view, node_id, size_bytes, mirror):
        return obstacle
    if why := why_services_unfit(view, services, node_id):
        return CopyObstacle(ObstacleKind.SERVICES, why, "adjust the service's constraints or reservations, or add a node")
    return None


def copy_obstacles(
    view: View, size_bytes: int, services: Sequence[Service], mirror: Mirror | None = None
) -> dict[NodeId, CopyObstacle | None]:
    """Return `why_no_copy` for every node."""
    nodes = sorted(node.id for node in view.nodes.values())
    return {node_id: why_no_copy(view, node_id, size_bytes, services, mirror) for node_id in nodes}


def why_unsupported(view: View, node_id: NodeId) -> CopyObstacle | None:
    """Return what a node's host or its network lacks for any mirror, or None."""
    status = view.node_statuses.get(node_id)
    if status is None or status.description.mirror_support is None:
        return CopyObstacle(ObstacleKind.SUPPORT, "its stackd doesn't support mirrors", "upgrade the node")
    support = status.description.mirror_support
    if support.obstacle:
        return CopyObstacle(ObstacleKind.SUPPORT, support.obstacle, support.hint)
    if (
        current_stage(view) is not TunnelStage.ON
        or not status.tunnel_address
        or not (view.cluster and view.cluster.encrypts_traffic)
    ):
        hint = "run `stackd cluster update --encrypt-traffic`"
        return CopyObstacle(ObstacleKind.ENCRYPTION, "its traffic to other nodes isn't encrypted", hint)
    return None


def why_no_room(view: View, node_id: NodeId, size_bytes: int, mirror: Mirror | None = None) -> CopyObstacle | None:
    """Return an obstacle if a node's disk can't take a copy of this size, beside what other mirrors have yet to reserve."""
    status = view.node_statuses.get(node_id)
    support = status.description.mirror_support if status is not None else None
    others = (other for other in view.mirrors.values() if node_id in other.nodes and (mirror is None or other.id != mirror.id))
    promised = sum(max(0, other.size_bytes - reserved_bytes(other, node_id)) for other in others)
    free = max(0, support.free_bytes - promised) if support is not None else 0
    needed = size_bytes - (reserved_bytes(mirror, node_id) if mirror is not None else 0)
    if needed <= free:
        return None
    message = f"it has {format_binary_size(free)} free, and needs {format_binary_size(needed)}"
    return CopyObstacle(ObstacleKind.SPACE, message, "free some space there, or ask for a smaller mirror")


def reserved_bytes(mirror: Mirror, node_id: NodeId) -> int:
    report = mirror.report_of(node_id)
    return report.reserved_bytes if report is not None else 0


def why_services_unfit(view: View, services: Sequence[Service], node_id: NodeId) -> str:
    """Return why a node can't run all replicas of a mirror's services, or ""."""
    holders = [Holder(service=service.name, slot=slot) for service in services for slot in _slots(service)]
    return why_unfit(view, services, node_id, holders)


def choose_nodes(view: View, group: VolumeGroup) -> Pairing:
    """Choose the nodes of a new mirror. Its primary is the node that has the services' data, if they have any."""
    copies = [copy for name in group.volumes for copy in copies_in_use(view, name)]
    homes = sorted({copy.node_id for copy in copies} | nodes_with_other_data(view, group.services))
    if len(view.mirrors) >= MIRRORS_MAX:
        return Pairing(obstacle=f"a cluster can have at most {MIRRORS_MAX} mirrors")
    if len(homes) > 1:
        return Pairing(obstacle=f"the data is on several nodes: {', '.join(node_argument(view, home) for home in homes)}")
    if unsettled := next((copy for copy in copies if not copy.since or is_disputed(copy)), None):
        return Pairing(obstacle=f"the data of volume {unsettled.name} isn't confirmed yet")
    obstacles = copy_obstacles(view, group.wanted_bytes, group.services)
    suitable = [node_id for node_id, obstacle in obstacles.items() if obstacle is None]
    stale = nodes_with_stale_copies(view, tuple(group.volumes))
    primaries = [node_id for node_id in suitable if node_id not in stale and (not homes or node_id in homes)]
    if not primaries:
        return Pairing(obstacle=_describe_obstacles(view, obstacles, homes or list(obstacles)))
    primary = min(primaries, key=lambda node_id: _rank_as_primary(view, group, node_id))
    return Pairing(primary, best_secondary(view, [node_id for node_id in suitable if node_id != primary], group.volumes))


def best_secondary(
    view: View, candidates: Collection[NodeId], volumes: Collection[str], mirror: Mirror | None = None
) -> NodeId:
    """Return the best of the nodes that can hold a second copy, or "" if there is none."""
    stale = nodes_with_stale_copies(view, tuple(volumes))

    def rank(node_id: NodeId) -> tuple[bool, bool, bool, int, NodeId]:
        report = mirror.report_of(node_id) if mirror is not None else None
        has_failed = report is not None and bool(report.error)
        # A former copy has its room already, and most of its blocks.
        return has_failed, node_id in stale, report is None, _number_of_copies(view, node_id), node_id

    return min(candidates, key=rank, default=NodeId(""))


def copies_in_use(view: View, volume: str) -> list[Volume]:
    """Return the copies of a plain volume that replicas hold, or else the one that they would get."""
    return [copy for copy in view.copies_of(volume) if copy.holders] or unclaimed_copies(view, volume)[:1]


def has_unmarked_volume(view: View, node_id: NodeId, volume: str) -> bool:
    """Return True if a node has a volume that stackd has never used, but that a task there would get."""
    status = view.node_statuses.get(node_id)
    return status is not None and volume in (status.description.unmarked_volumes or ())


def nodes_with_other_data(view: View, services: Sequence[Service]) -> set[NodeId]:
    """Return the nodes to which services are tied by data that no mirror has, such as the anonymous volume of an image."""
    nodes: set[NodeId] = set()
    for service in services:
        spec = spec_of(view, service.spec)
        for slot in _slots(service):
            holder = Holder(service=service.name, slot=slot)
            names = (name for name in pinning_data(view, service, spec, slot) if mirror_holding(view, name) is None)
            nodes.update(copy.node_id for name in names for copy in view.copies_of(name) if holder in copy.holders)
            current = (container for container in containers_of(view, service, (slot, NodeId(""))) if not container.is_earlier)
            nodes.update(container.node_id for container in current if data_in(container, service))
    return nodes


def _slots(service: Service) -> range:
    return range(1, service.settings.replicas + 1)


def _rank_as_primary(view: View, group: VolumeGroup, node_id: NodeId) -> tuple[bool, bool, int, NodeId]:
    """Prefer a node that has the volumes from before stackd, then one with the stack's other tasks, then the fewest mirrors."""
    has_data = any(has_unmarked_volume(view, node_id, name) for name in group.volumes)
    neighbours = (other for stack in {service.stack for service in group.services} for other in view.services_of_stack(stack))
    has_stack = any(other.settings.stays_together and view.ledger.live_tasks(other.id, node_id) for other in neighbours)
    return not has_data, not has_stack, _number_of_copies(view, node_id), node_id


def _number_of_copies(view: View, node_id: NodeId) -> int:
    return sum(node_id in mirror.nodes for mirror in view.mirrors.values())


def _describe_obstacles(view: View, obstacles: dict[NodeId, CopyObstacle | None], nodes: list[NodeId]) -> str:
    """Return why none of `nodes` can be the primary. Nodes with the same reason are named together."""
    by_reason: dict[str, list[str]] = {}
    for node_id in nodes:
        if node_id not in obstacles:
            reason = "it has the data, but was removed from the cluster"
        elif (obstacle := obstacles[node_id]) is None:
            reason = "it has an outdated copy of a volume (see `stackd volume ls`)"
        else:
            reason = obstacle.message + (f" ({obstacle.hint})" if obstacle.hint else "")
        by_reason.setdefault(reason, []).append(node_argument(view, node_id))
    clauses = [f"{_list_names(names)}: {reason}" for reason, names in by_reason.items()]
    return "; ".join(clauses[:_LISTED]) or "the cluster has no nodes"


_LISTED = 3


def _list_names(names: list[str]) -> str:
    more = f" and {len(names) - _LISTED} more" if len(names) > _LISTED else ""
    return ", ".join(names[:_LISTED]) + more
