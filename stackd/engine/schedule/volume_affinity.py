"""Volume affinity: schedules tasks on the node that has their volumes, and explains the options if that is not possible."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from stackd.base.ids import NodeId, ServiceId, SpecDigest, TaskId
from stackd.engine.schedule.data_gate import (
    blocked_by_data,
)
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.slots.slots import is_down, is_live, spec_of
from stackd.engine.slots.volumes import VolumeAffinity, release_lost_copies, unavailable_reason, volume_affinity_of
from stackd.engine.state.data_history import (
    data_history,
)
from stackd.engine.state.dirty import GLOBAL_MODES, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.persistent_volumes import persistent_volumes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.task_waits import VOLUME_UNCHECKED, VOLUME_UNDECIDED
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volume_copies import (
    node_argument,
)
from stackd.spec.stack import WhenLost

VOLUME_ELSEWHERE = "schedule.volume_elsewhere"

VOLUMES_SPLIT = PlacementFailure(VOLUME_ELSEWHERE, "", lacks_room=False)
"""Scheduling failure of a task whose volumes are stored on different nodes. The message, which names the nodes, is added
later.
"""

IN_USE = PlacementFailure(VOLUME_ELSEWHERE, "the previous task is still stopping on the volume's node", lacks_room=False)


def release_lost_volumes(draft: Draft, service_id: ServiceId, digest: SpecDigest, tasks: list[Task]) -> None:
    """Unpin the given tasks from nodes that store their volumes but are down or removed, if the service is configured to start
    without its data in that case.

    This runs before any task is scheduled, because the same volume may also have pinned other services.
    """
    service = draft.services.get(service_id)
    if service is None or service.settings.when_lost is not WhenLost.EMPTY:
        return
    if volumes := persistent_volumes(spec_of(draft, digest)):
        for task in tasks:
            release_lost_copies(draft, service, task, volumes)


def volume_affinities(
    view: View, service: Service, tasks: list[Task], volumes: tuple[str, ...]
) -> dict[TaskId, VolumeAffinity]:
    """Return, for each task whose volume data already exists on a node, where that data is. Tasks of global services are
    skipped, as they are already bound to a node.
    """
    if not volumes or service.settings.mode in GLOBAL_MODES:
        return {}
    affinities: dict[TaskId, VolumeAffinity] = {}
    taken: set[NodeId] = set()
    for task in tasks:
        if (affinity := volume_affinity_of(view, service, task, volumes, taken)) is not None:
            affinities[task.id] = affinity
            taken.add(affinity.copy.node_id)
    return affinities


def blocked_by_volumes(
    view: View, tasks: list[Task], affinities: dict[TaskId, VolumeAffinity], volumes: tuple[str, ...]
) -> dict[TaskId, PlacementFailure]:
    """Return the tasks that cannot run on the node that stores their volumes, regardless of its capacity, each with the reason.

    Either the volumes are on different nodes, or the replica's previous task is still stopping there. The latter happens if a
    node that was presumed lost comes back. Or it is uncertain which data the task should get (`data_gate`).
    """
    blocked = {}
    for task in tasks:
        affinity = affinities.get(task.id)
        if affinity is not None and affinity.other is not None:
            blocked[task.id] = VOLUMES_SPLIT
        elif affinity is not None and task.desired > TaskState.READY and _is_in_use(view, task, affinity.copy.node_id):
            blocked[task.id] = IN_USE
    return blocked | blocked_by_data(view, tasks, affinities, volumes)


def _is_in_use(view: View, task: Task, node_id: NodeId) -> bool:
    """Return True if an earlier task of the same slot is still stopping on the node."""
    others = view.tasks_in_slots(task.service_id, {slot_key(task)})
    return any(not is_live(other) and other.node_id == node_id and not is_down(view, other) for other in others)


def pinned_to_volume_node(task: Task, affinity: VolumeAffinity | None) -> Task:
    return task if affinity is None else msgspec.structs.replace(task, node_id=affinity.copy.node_id)


def explain_affinity(draft: Draft, affinity: VolumeAffinity | None, failure: PlacementFailure) -> PlacementFailure:
    """Extend a scheduling failure's message with the node that stores the task's volumes, and with the commands that would let
    the task start.
    """
    if affinity is None or failure.code in (VOLUME_UNDECIDED, VOLUME_UNCHECKED):
        return failure
    name, where = affinity.copy.name, affinity.copy.hostname or affinity.copy.node_id
    if affinity.copy.node_id in draft.nodes:
        where = node_argument(draft, affinity.copy.node_id)
    if affinity.other is not None:
        other = affinity.other.hostname or affinity.other.node_id
        why = f"the task's volumes are on two nodes, {name} on {where} and {affinity.other.name} on {other}"
        return PlacementFailure(VOLUME_ELSEWHERE, f"{why}; release one with `stackd volume release`", lacks_room=False)
    if away := unavailable_reason(draft, affinity):
        options = (
            f"bring {where} back,{_recovery_hint(draft, affinity)} or start without the data: `stackd volume release {name}`"
        )
        return PlacementFailure(VOLUME_ELSEWHERE, f"volume {name} is on {where}, which {away}; {options}", lacks_room=False)
    return replace(failure, message=f"volume {name} is on {where}: {failure.message}")


def _recovery_hint(view: View, affinity: VolumeAffinity) -> str:
    """Return the part of a scheduling error that tells the user how to keep a volume's data: move the volume if its node is
    reachable, otherwise restore a backup if there may be one.
    """
    copy, status = affinity.copy, view.node_statuses.get(affinity.copy.node_id)
    if status is not None and status.state is NodeState.READY:
        return f" move the data: `stackd volume move {copy.name} --to NODE`,"
    is_record_outdated = copy.since <= data_history(view).restored_at and view.cluster and view.cluster.backup_targets
    has_backup = is_record_outdated or (copy.backup is not None and copy.backup.at)
    return f" restore its backup: `stackd volume restore {copy.name} --to NODE`," if has_backup else ""
