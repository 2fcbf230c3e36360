"""Admission of commands for node-local volumes: unpinning replicas from a volume's node, choosing the node whose copy is used,
and deleting unused copies.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import IntEnum, auto

import msgspec

from stackd.engine.admit.commands.volumes.containers import release_containers, service_to_release
from stackd.engine.admit.commands.volumes.mirror_commands import release_mirror, remove_from_mirror
from stackd.engine.admit.inputs import Applied, ReleaseVolume, RemoveVolume, ReportVolumes
from stackd.engine.admit.refusal import Refusal
from stackd.engine.mirrors.contents import forget_volume
from stackd.engine.schedule.data_gate import (
    unreported_nodes,
)
from stackd.engine.slots.slots import is_lost
from stackd.engine.slots.volumes.locations import release_copy
from stackd.engine.state.dirty import GLOBAL_MODES, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Task
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability, NodeState, PauseReason, VolumeLocation
from stackd.engine.state.values.data_identity import (
    Candidacy,
)
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_pauses import pause_after_release, pause_backups
from stackd.engine.state.volumes.copies import (
    as_next_generation,
    copy_arguments,
    copy_on,
    find_dispute,
    is_gone,
    is_stale,
    lineage_on_disk,
    mismatch_of,
    node_argument,
    replaced_copies,
)
from stackd.engine.state.volumes.missing_volumes import is_missing
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.restore_history import (
    awaited_backup,
    data_history,
    foreign_backup,
    record_decision,
    undecided_volumes,
)
from stackd.engine.state.volumes.slot_volumes import (
    with_slot,
)
from stackd.engine.state.volumes.task_data import data_of_slot, data_of_task


class _Loss(IntEnum):
    """The reason why a replica can't use its copy of a volume, from the most to the least recoverable."""

    NONE = auto()
    NODE_INACTIVE = auto()
    UNUSABLE = auto()
    NODE_SILENT = auto()
    NODE_DOWN = auto()
    GONE = auto()


def release_volume(draft: Draft, dirty: Dirty, given: ReleaseVolume) -> Applied:
    """Unpin replicas from the node that has their volume, so that they start without the data or with the copy on the node
    `to`.
    """
    if (service := service_to_release(draft, given.name)) is not None:
        return release_containers(draft, dirty, given, service)
    if release_mirror(draft, given):
        message = f"the mirror's copy on {node_argument(draft, given.to)} is used from now on, although it may lack writes"
    elif given.to and given.node in ("", given.to) and _end_warnings(draft, copy := copy_on(draft, given.name, given.to)):
        message = f"the copy on {copy.hostname} stays in use"
    elif given.to:
        message = f"the copy on {_pin_to_node(draft, given)} is used from now on"
    elif not given.node and _waits_for_decision(draft, given.name):
        _give_up(draft, [copy for copy in draft.copies_of(given.name) if copy.candidacy is Candidacy.FOUND])
        pause_backups(draft, given.name, PauseReason.RELEASED)
        message = "the new volume may start empty"
    elif copies := _copies_to_release(draft, given.name, given.node):
        _give_up(draft, copies)
        for name in sorted({copy.name for copy in copies} - {given.name}):
            record_decision(draft, name)
        nodes = ", ".join(copy.hostname or copy.node_id for copy in copies)
        message = f"volume released on {nodes}; its tasks may start without the data"
    else:
        return Applied(changed=False)
    record_decision(draft, given.name)
    draft.event("volume.released", given.name, message, principal=given.principal)
    dirty.mark_all(draft)
    return Applied(changed=True, version=draft.next_version)


def _end_warnings(draft: Draft, copy: Volume) -> bool:
    """Accept that a copy in use began empty, or lacks the last writes to another. Return False if neither is so."""
    abandoned = [one for one in draft.copies_of(copy.name) if one.abandoned_by in copy.holders and one.key != copy.key]
    if not (copy.holders and (abandoned or copy.started_empty)) or find_dispute(draft, copy.name, copy.node_id) is not None:
        return False
    draft.put(msgspec.structs.replace(copy, started_empty=False))
    for one in abandoned:
        draft.put(msgspec.structs.replace(one, abandoned_by=None))
    return True


def _copies_to_release(view: View, name: str, node: str) -> list[Volume]:
    """Return the copies that a release without `to` gives up: those that are most certainly lost, so that the other replicas
    keep their data. A disputed copy belongs to no replica, and would block the empty start that the user has chosen.
    """
    copies = [
        copy
        for copy in _copies_of_template(view, name) or _copies(view, name)
        if not is_stale(copy) and node in ("", copy.node_id)
    ]
    worst = max((_loss_of(view, copy) for copy in copies if copy.holders), default=_Loss.NONE)
    return [copy for copy in copies if _loss_of(view, copy) >= worst or copy.candidacy is Candidacy.DISPUTED]


def _copies_of_template(view: View, name: str) -> list[Volume]:
    """Return the replicas' copies for a slot template, by which a stack file names them all."""
    copies = sorted(view.volumes.values(), key=lambda copy: copy.key) if "{{" in name else ()
    return [copy for copy in copies if any(with_slot(name, one.service, one.slot) == copy.name for one in copy.holders)]


def _loss_of(view: View, copy: Volume) -> _Loss:
    node, status = view.nodes.get(copy.node_id), view.node_statuses.get(copy.node_id)
    if node is None or status is None or is_gone(copy):
        return _Loss.GONE
    if status.state is not NodeState.READY and not status.is_unhealthy:
        return _Loss.NODE_DOWN if status.state is NodeState.DOWN else _Loss.NODE_SILENT
    if status.state is not NodeState.READY or mismatch_of(copy) is not None:
        return _Loss.UNUSABLE
    return _Loss.NONE if node.availability is Availability.ACTIVE else _Loss.NODE_INACTIVE


def _waits_for_decision(view: View, name: str) -> bool:
    """Return True if a new volume can't start because its data may be in another cluster's backup, or on a silent node."""
    if is_missing(view, name) or any(one.name == name and awaited_backup(view, one) for one in undecided_volumes(view)):
        return True
    is_foreign = any(foreign_backup(view, name, survey.target) for survey in data_history(view).surveys)
    return all(map(is_stale, view.copies_of(name))) and (is_foreign or bool(unreported_nodes(view, name)))


def _give_up(draft: Draft, copies: list[Volume]) -> None:
    """Make copies stale. Raises Refusal if a task uses one."""
    for copy in copies:
        _check_idle(draft, copy)
        if copy.holders:
            pause_after_release(draft, copy)
        release_copy(draft, msgspec.structs.replace(copy, candidacy=None), *copy.holders)


def _pin_to_node(draft: Draft, given: ReleaseVolume) -> str:
    """Pin the replicas that use the volume to the node `given.to`, and return that node's name.

    If replicas have separate copies, and the chosen one stands in for one of them, the other replicas keep theirs.
    """
    if given.to not in draft.nodes:
        raise Refusal(
            "node.unknown", f"node {given.to} is not a member of this cluster", "run `stackd node ls` to list the nodes"
        )
    copy = copy_on(draft, given.name, given.to)
    if copy.removing:
        raise Refusal(
            "volume.in_use",
            f"volume {given.name} on {copy.hostname} is being deleted",
            "start without the data, or restore a backup",
        )
    copy = msgspec.structs.replace(copy, since=copy.since or draft.now)
    lineage = lineage_on_disk(copy, draft.now)
    is_confirmation = bool(copy.holders) and find_dispute(draft, copy.name, copy.node_id) is not None
    replaced = [] if is_confirmation else replaced_copies(draft, copy.name, copy.node_id, lineage)
    others = [one for one in draft.copies_of(copy.name) if one.node_id != copy.node_id]
    if given.node:
        replaced = [one for one in others if one.node_id == given.node]
    holders = (*copy.holders, *(holder for one in replaced for holder in one.holders if holder not in copy.holders))
    if all(one in replaced for one in others if one.holders) and not (holders and is_folder(copy.name)):
        holders = _replicas_using(draft, copy.name) or holders
    if not holders:
        raise Refusal(
            "volume.unused", f"no service uses the volume {given.name}", "deploy the stack that needs the volume first"
        )
    _give_up(draft, [*replaced, *(one for one in others if one.candidacy is Candidacy.DISPUTED)])
    if is_confirmation:
        pause_after_release(draft, copy)
    draft.put(msgspec.structs.replace(as_next_generation(draft, copy, lineage), holders=tuple(dict.fromkeys(holders))))
    return copy.hostname or given.to


def _replicas_using(view: View, name: str) -> tuple[Holder, ...]:
    return tuple(
        Holder(service=service.name, slot=slot)
        for service in sorted(view.services.values(), key=lambda service: service.name)
        if (row := view.specs.get(service.spec)) is not None
        and service.settings.mode not in GLOBAL_MODES
        and service.one_off is None
        for slot in range(1, service.settings.replicas + 1)
        if name in data_of_slot(view, service, row.spec, slot)
    )


def record_volume_locations(draft: Draft, locations: Collection[VolumeLocation]) -> None:
    """Record which nodes already store the volume data of the given replicas, so that the replicas are scheduled there.
    Replicas that are already pinned to a node for that volume are skipped.
    """
    for location in locations:
        name = location.volume if is_folder(location.volume) else with_slot(location.volume, location.service, location.slot)
        holder = Holder(service=location.service, slot=location.slot)
        copies = draft.copies_of(name)
        if location.node_id not in draft.nodes or any(holder in copy.holders or copy.removing for copy in copies):
            continue
        copy = copy_on(draft, name, location.node_id)
        if copy.since and not copy.holders:
            copy = as_next_generation(draft, copy, lineage_on_disk(copy, draft.now))
        draft.put(msgspec.structs.replace(copy, holders=(*copy.holders, holder), since=copy.since or draft.now))


def remove_volume(draft: Draft, dirty: Dirty, given: RemoveVolume) -> Applied:
    """Mark an unused or missing copy of a volume for deletion by its node. If the node was removed, only delete the record."""
    if f"{given.name}@{given.node}" not in draft.volumes and remove_from_mirror(draft, given):
        return Applied(changed=True, version=draft.next_version)
    copy = next((copy for copy in _copies(draft, given.name) if copy.node_id == given.node), None)
    if copy is None:
        raise Refusal(
            "volume.elsewhere", f"that node has no copy of volume {given.name}", "run `stackd volume ls` to list the copies"
        )
    _check_idle(draft, copy)
    if "{{" in copy.name and not is_folder(copy.name):
        hint = f"delete the volumes directly on {copy.hostname}"
        raise Refusal(
            "volume.template", f"{copy.name} is a template for several volumes, whose names only the node knows", hint
        )
    if copy.candidacy is Candidacy.DISPUTED and copy.found is not None and copy.found.is_in_use and copy.node_id in draft.nodes:
        hint = f"choose another copy first: `stackd volume abandon {given.name} --to NODE`"
        raise Refusal("volume.in_use", f"volume {copy.name} is in use by a task on {copy.hostname}", hint)
    if copy.holders and is_gone(copy):
        pause_after_release(draft, copy)
    elif copy.holders:
        users = ", ".join(f"{one.service}.{one.slot}" for one in copy.holders)
        hint = f"run `stackd volume abandon {copy_arguments(draft, copy)}` first"
        raise Refusal("volume.needed", f"volume {given.name} on {copy.hostname} holds the data of {users}", hint)
    if copy.node_id in draft.nodes and not is_folder(copy.name):
        draft.put(msgspec.structs.replace(copy, removing=True, holders=(), candidacy=None))
    else:
        draft.delete(Volume, copy.key)
    record_decision(draft, given.name)
    dirty.capacity_changed = True
    what = "host folder forgotten, but not deleted," if is_folder(copy.name) else "volume deleted"
    draft.event("volume.removed", given.name, f"{what} on {copy.hostname}", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def report_volumes(draft: Draft, dirty: Dirty, given: ReportVolumes) -> Applied:
    """Delete the records of the volume copies that a node reports as deleted."""
    gone = [copy for copy in draft.volumes_on(given.node_id) if copy.removing and copy.name in given.removed]
    for copy in gone:
        draft.delete(Volume, copy.key)
        forget_volume(draft, copy.name, copy.node_id)
        dirty.capacity_changed = True
    return Applied(changed=bool(gone))


def _copies(view: View, name: str) -> list[Volume]:
    copies = sorted(view.copies_of(name), key=lambda copy: copy.key)
    if not copies:
        raise Refusal("volume.unknown", f'no volume named "{name}"', "run `stackd volume ls` to list the volumes")
    return copies


def _check_idle(view: View, copy: Volume) -> None:
    """Raise Refusal if a starting or running task uses this node's copy of a volume."""
    if (task := task_using(view, copy)) is not None:
        service = view.services.get(task.service_id)
        hint = "wait until the task has stopped"
        if service is not None and not service.removing:
            hint = f"run `stackd stop {service.name}` first"
        raise Refusal("volume.in_use", f"volume {copy.name} is in use by a task on {copy.hostname}", hint)


def task_using(view: View, copy: Volume) -> Task | None:
    """Return a starting or running task that uses one node's copy of a volume, or None. Tasks on a node that is down or removed
    are ignored.
    """
    for task in view.tasks_of_node(copy.node_id):
        uses = copy.name in data_of_task(view, task) and not is_lost(view, task)
        if uses and TaskState.ASSIGNED <= view.status_of(task.id).state <= TaskState.RUNNING:
            return task
    return None
