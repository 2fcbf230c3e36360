"""Volume affinity: schedules tasks on the node that has their volumes, and explains the options if that is not possible."""

from __future__ import annotations

import shlex
from dataclasses import replace

import msgspec

from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.slots.slots import is_down, is_live, spec_of
from stackd.engine.slots.volumes.locations import VolumeAffinity, release_lost_copies, unavailable_reason, volume_affinity_of
from stackd.engine.state.dirty import GLOBAL_MODES, slot_key
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.task_waits import MIRROR_BUSY, MIRROR_UNAVAILABLE, VOLUME_UNCHECKED, VOLUME_UNDECIDED
from stackd.engine.state.status import Volume
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import (
    copy_arguments,
    node_argument,
)
from stackd.engine.state.volumes.departures import has_left, is_outside_cluster
from stackd.engine.state.volumes.persistent_volumes import is_folder, persistent_volumes
from stackd.engine.state.volumes.restore_history import (
    data_history,
)
from stackd.engine.state.volumes.slot_volumes import task_volumes
from stackd.engine.state.volumes.task_data import describe_data, users_of
from stackd.spec.stack import WhenLost
from stackd.spec.volumes.mount_targets import holds_database

VOLUME_ELSEWHERE = "schedule.volume_elsewhere"

VOLUMES_SPLIT = PlacementFailure(VOLUME_ELSEWHERE, "", lacks_room=False)
"""Scheduling failure of a task whose volumes are stored on different nodes. The message, which names the nodes, is added
later.
"""

IN_USE = PlacementFailure(VOLUME_ELSEWHERE, "the previous task is still stopping on the volume's node", lacks_room=False)


def release_lost_volumes(draft: Draft, service_id: ServiceId, tasks: list[Task]) -> None:
    """Unpin the given tasks from nodes that store their volumes but are down or removed, if the service is configured to start
    without its data in that case.

    This runs before any task is scheduled, because the same volume may also have pinned other services.
    """
    service = draft.services.get(service_id)
    if service is None or service.settings.when_lost is not WhenLost.EMPTY:
        return
    for task in tasks:
        release_lost_copies(draft, service, task, task_volumes(draft, task))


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


def blocked_by_volume_nodes(
    view: View, tasks: list[Task], affinities: dict[TaskId, VolumeAffinity]
) -> dict[TaskId, PlacementFailure]:
    """Return the tasks that cannot run on the node that stores their volumes, regardless of its capacity, each with the reason.

    Either the volumes are on different nodes, or the replica's previous task is still stopping there. The latter happens if a
    node that was presumed lost comes back.
    """
    blocked = {}
    for task in tasks:
        affinity = affinities.get(task.id)
        if affinity is not None and affinity.other is not None:
            blocked[task.id] = VOLUMES_SPLIT
        elif affinity is not None and task.desired > TaskState.READY and is_in_use(view, task, affinity.copy.node_id):
            blocked[task.id] = IN_USE
    return blocked


def is_in_use(view: View, task: Task, node_id: NodeId) -> bool:
    """Return True if an earlier task of the same slot is still stopping on the node."""
    others = view.tasks_in_slots(task.service_id, {slot_key(task)})
    return any(not is_live(other) and other.node_id == node_id and not is_down(view, other) for other in others)


def pinned_to_volume_node(task: Task, affinity: VolumeAffinity | None) -> Task:
    return task if affinity is None else msgspec.structs.replace(task, node_id=affinity.copy.node_id)


def explain_affinity(draft: Draft, affinity: VolumeAffinity | None, failure: PlacementFailure) -> PlacementFailure:
    """Extend a scheduling failure's message with the node that stores the task's volumes, and with the commands that would let
    the task start.
    """
    if affinity is None or failure.code in (VOLUME_UNDECIDED, VOLUME_UNCHECKED, MIRROR_BUSY, MIRROR_UNAVAILABLE):
        return failure
    copy, where = affinity.copy, _node_of(draft, affinity.copy)
    if (other := affinity.other) is not None:
        why = f"the task's volumes are on two nodes, {copy.name} on {where} and {other.name} on {_node_of(draft, other)}"
        leaving, staying = (copy, other) if unavailable_reason(draft, affinity) else (other, copy)
        destination = "NODE" if is_outside_cluster(draft, staying) else _node_of(draft, staying)
        choices = ways_to_leave(draft, leaving, destination)
    elif away := unavailable_reason(draft, affinity):
        why = f"{describe_data(copy)} is on {where}, which {away}"
        choices = [*ways_to_leave(draft, copy), *_settings_that_unpin(draft, copy)]
        if not is_outside_cluster(draft, copy):
            choices.insert(0, f"bring {where} back")
    else:
        message = f"{describe_data(copy)} is on {where}: {failure.message}"
        if affinity.joins_at:
            message += (
                f"; if replicas may have separate files, set `x-stackd: {{volumes: {{per_node: [{affinity.joins_at}]}}}}`"
            )
        return replace(failure, message=message)
    return PlacementFailure(VOLUME_ELSEWHERE, "; ".join(filter(None, (why, ", or ".join(choices)))), lacks_room=False)


def ways_to_leave(view: View, copy: Volume, to: str = "NODE") -> list[str]:
    """Return the instructions that let the users of a copy run on the node `to`.

    Only those for a lost node give up any data: a node that is connected, or whose host answers, still has the latest.
    """
    status = view.node_statuses.get(copy.node_id)
    ways = []
    if has_left(view, copy):
        ways.append(way_to_rejoin(view, copy))
    elif status is not None and status.state is NodeState.READY:
        return [way_to_move(view, copy, to)]
    elif status is not None and (status.state is not NodeState.DOWN or status.is_unhealthy or status.host_answers):
        return []
    is_record_outdated = copy.since <= data_history(view).restored_at and view.cluster and view.cluster.backup_targets
    if is_record_outdated or (copy.backup is not None and copy.backup.at):
        ways.append(way_to_restore(view, copy, to))
    if not prefers_backup(view, copy):
        ways.append(f"start without the data: `stackd volume abandon {copy_arguments(view, copy)}`")
    return ways


def way_to_move(view: View, copy: Volume, to: str) -> str:
    name = copy_arguments(view, copy)
    if is_folder(copy.name):
        return f"stop the service, copy the folder to {to}, and run `stackd volume abandon {name} --to {to}`"
    return f"move the data: `stackd volume move {name} --to {to}`"


def way_to_restore(view: View, copy: Volume, to: str = "NODE") -> str:
    return f"restore its backup: `stackd volume restore {copy_arguments(view, copy)} --to {to}`"


def way_to_rejoin(view: View, copy: Volume) -> str:
    """Return the instruction that brings back the data of a node that is no longer a member."""
    # The returning host takes over a record without holders, so `--node` would no longer find that.
    name = copy_arguments(view, copy) if copy.holders else shlex.quote(copy.name)
    return f"join its host again as NODE, and use its data: `stackd volume abandon {name} --to NODE`"


def prefers_backup(view: View, copy: Volume) -> bool:
    """Return True if a copy has a backup, and a service that asks for it with `when_lost: restore`. No hint then offers an
    empty volume.
    """
    if is_folder(copy.name) or copy.backup is None or not copy.backup.at:
        return False
    users = filter(None, (view.service_named(holder.service) for holder in users_of(view, copy)))
    return any(service.settings.when_lost is WhenLost.RESTORE for service in users)


def _settings_that_unpin(view: View, copy: Volume) -> list[str]:
    """Return the setting that ends the pin of a folder or anonymous volume, unless it is backed up or beside a database."""
    users = filter(None, (view.service_named(holder.service) for holder in users_of(view, copy)))
    for service in users:
        spec = spec_of(view, service.spec)
        targets = (copy.target, *(mount.target for mount in spec.container.mounts))
        if service.settings.backup or any(holds_database(spec.container, target) for target in targets):
            return []
        if copy.target and persistent_volumes(spec):
            return []  # `when_lost` would give up the named volumes too
    if is_folder(copy.name):
        return ["set `x-stackd: {volumes: {host_folders: synced}}` if the service can use any node's folders"]
    if copy.target:
        return ["set `x-stackd: {volumes: {when_lost: empty}}` if the service can do without its files"]
    return []


def _node_of(view: View, copy: Volume) -> str:
    if is_outside_cluster(view, copy):
        return copy.hostname or copy.node_id
    return node_argument(view, copy.node_id)
