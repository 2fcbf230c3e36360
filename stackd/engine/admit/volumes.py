"""What people say of volumes: that a service may go on without its data, that the data on some node is what counts, and that a
copy which nobody needs is to be deleted."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from stackd.engine.admit.inputs import Applied, ReleaseVolume, RemoveVolume, ReportVolumes
from stackd.engine.admit.refusal import Refusal
from stackd.engine.slots.slots import is_lost
from stackd.engine.slots.volumes import kept_volumes, release
from stackd.engine.state.dirty import EVERYWHERE, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Task
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import VolumeHome
from stackd.engine.state.view import View


def release_volume(draft: Draft, dirty: Dirty, given: ReleaseVolume) -> Applied:
    """Let the slots go from the node that has their data: they start without it, or with what lies on the node `to`."""
    copies = [copy for copy in _copies(draft, given.name, or_none=bool(given.to)) if copy.node_id != given.to]
    for copy in copies:
        _check_idle(draft, copy)
        release(draft, copy, *copy.holders)
    if given.to:
        words = f"the data on {_take(draft, given)} counts from now on"
    elif any(copy.holders for copy in copies):
        words = "what needs it may start without the data"
    else:
        return Applied(changed=False)
    draft.event("volume.released", given.name, words, principal=given.principal)
    dirty.mark_all(draft)
    return Applied(changed=True, version=draft.next_version)


def _take(draft: Draft, given: ReleaseVolume) -> str:
    """Every slot that uses the volume has its data on this node; returns the node's name."""
    if given.to not in draft.nodes:
        raise Refusal("node.unknown", f"node {given.to} is not a member of this cluster", "`stackd node ls` lists them")
    users = tuple(
        Holder(service=service.name, slot=slot)
        for service in sorted(draft.services.values(), key=lambda service: service.name)
        if (row := draft.specs.get(service.spec)) is not None
        and given.name in kept_volumes(row.spec)
        and service.settings.mode not in EVERYWHERE
        for slot in range(1, service.settings.replicas + 1)
    )
    if not users:
        raise Refusal("volume.unused", f"no service uses a volume {given.name}", "deploy the stack that needs it first")
    status = draft.node_statuses.get(given.to)
    hostname = status.description.hostname if status is not None else ""
    copy = draft.volumes.get(f"{given.name}@{given.to}") or Volume(name=given.name, node_id=given.to, hostname=hostname)
    if copy.removing:
        raise Refusal("volume.in_use", f"{given.name} on {hostname} is being deleted", "start without the data, or restore it")
    draft.put(msgspec.structs.replace(copy, holders=users, since=copy.since or draft.now))
    return hostname or given.to


def note_homes(draft: Draft, homes: Iterable[VolumeHome]) -> None:
    """Of slots that have no data here yet: theirs is on these nodes."""
    for home in homes:
        holder, copies = Holder(service=home.service, slot=home.slot), draft.copies_of(home.volume)
        if home.node_id not in draft.nodes or any(holder in copy.holders or copy.removing for copy in copies):
            continue
        status = draft.node_statuses.get(home.node_id)
        hostname = status.description.hostname if status is not None else ""
        copy = draft.volumes.get(f"{home.volume}@{home.node_id}") or Volume(
            name=home.volume, node_id=home.node_id, hostname=hostname
        )
        draft.put(msgspec.structs.replace(copy, holders=(*copy.holders, holder), since=copy.since or draft.now))


def remove_volume(draft: Draft, given: RemoveVolume) -> Applied:
    """Have a node delete its copy, which no slot needs; that of a node which is gone is only forgotten."""
    copy = next((copy for copy in _copies(draft, given.name) if copy.node_id == given.node), None)
    if copy is None:
        raise Refusal("volume.elsewhere", f"there is no copy of {given.name} on that node", "`stackd volume ls` lists them")
    _check_idle(draft, copy)
    if "{{" in copy.name:
        hint = f"delete them on {copy.hostname} itself"
        raise Refusal("volume.template", f"{copy.name} stands for several volumes, whose names only the node knows", hint)
    if copy.holders:
        users = ", ".join(f"{one.service}.{one.slot}" for one in copy.holders)
        hint = f"`stackd volume release {given.name}` lets go of it first"
        raise Refusal("volume.needed", f"{given.name} on {copy.hostname} is the data of {users}", hint)
    if copy.node_id in draft.nodes:
        draft.put(msgspec.structs.replace(copy, removing=True))
    else:
        draft.delete(Volume, copy.key)
    draft.event("volume.removed", given.name, f"deleted on {copy.hostname}", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def report_volumes(draft: Draft, dirty: Dirty, given: ReportVolumes) -> Applied:
    """A node has deleted what it was to delete."""
    gone = [copy for copy in draft.volumes_on(given.node_id) if copy.removing and copy.name in given.removed]
    for copy in gone:
        draft.delete(Volume, copy.key)
        dirty.room = True
    return Applied(changed=bool(gone))


def _copies(view: View, name: str, *, or_none: bool = False) -> list[Volume]:
    copies = sorted(view.copies_of(name), key=lambda copy: copy.key)
    if not (copies or or_none):
        raise Refusal("volume.unknown", f'no volume named "{name}"', "`stackd volume ls` lists them")
    return copies


def _check_idle(view: View, copy: Volume) -> None:
    """Nobody takes a volume from under a task that runs."""
    if user_of(view, copy) is not None:
        hint = "stop it first: drain the node, or scale the service to 0"
        raise Refusal("volume.in_use", f"a task on {copy.hostname} runs with {copy.name}", hint)


def user_of(view: View, copy: Volume) -> Task | None:
    """A task that runs with a copy, or is about to. What a lost node does, nobody knows."""
    for task in view.tasks_of_node(copy.node_id):
        row = view.specs.get(task.spec)
        uses = row is not None and copy.name in kept_volumes(row.spec) and not is_lost(view, task)
        if uses and TaskState.ASSIGNED <= view.status_of(task.id).state <= TaskState.RUNNING:
            return task
    return None
