"""Where the data of a service is: named volumes lie on the disk of one node, and a task runs where its own are.

A *copy* is such a volume on one node (`status.Volume`). Its holders are the slots whose data it has: a slot holds a copy from
the moment in which a task of it is given to the node, and lets go of it if that task never got as far as being started. After
that only people let go of it, or the service itself where it asks for that (`when_lost`). A slot never keeps two copies of one
volume: that of its newest task that was started counts.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.slots.slots import is_live
from stackd.engine.slots.tasks import Slots, task_name
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.taskstate import TaskState, is_terminal
from stackd.engine.state.values import Availability, NodeState
from stackd.engine.state.view import View
from stackd.spec.mounts import stays_on_its_node
from stackd.spec.stack import Mount, MountType, TaskSpec

_OF_ONE_TASK = (".Task.ID", ".Task.Name")
"""A name made of these is another volume for each task, so nothing is kept there."""


def kept_volumes(spec: TaskSpec) -> tuple[str, ...]:
    """The volumes of a task whose data stays on its node, named as in the spec (templates aren't filled in)."""
    return tuple(dict.fromkeys(mount.source for mount in spec.container.mounts if _stays(mount)))


def _stays(mount: Mount) -> bool:
    if mount.type is not MountType.VOLUME or not mount.source or any(word in mount.source for word in _OF_ONE_TASK):
        return False
    return stays_on_its_node(mount.driver, dict(mount.driver_options))


# Reading.


class Home(NamedTuple):
    """The copies that tie a task to a node. Two of them are at different nodes: it can run on none."""

    copy: Volume
    other: Volume | None = None


def home_of(view: View, service: Service, task: Task, volumes: tuple[str, ...]) -> Home | None:
    """Where the data of the task's slot is; None if it may go anywhere."""
    copies = [copy for name in volumes if (copy := _copy_for(view, _holder(service, task), name)) is not None]
    if not copies:
        return None
    return Home(copies[0], next((copy for copy in copies if copy.node_id != copies[0].node_id), None))


def _copy_for(view: View, holder: Holder, name: str) -> Volume | None:
    """The copy that has the slot's own data, else one that another service uses: who shares a volume runs beside it (if there
    are several, beside the slot of the same number). Global services have a copy everywhere and bind nobody."""
    copies = sorted(view.copies_of(name), key=lambda copy: copy.key)
    own = next((copy for copy in copies if holder in copy.holders), None)
    if own is not None or "{{" in name:
        return own
    shared = [
        (other.slot != holder.slot, copy.key, copy)
        for copy in copies
        for other in copy.holders
        if other.slot and other.service != holder.service
    ]
    return min(shared, key=lambda one: one[:2])[2] if shared else None


def stale_on(view: View, volumes: tuple[str, ...]) -> frozenset[NodeId]:
    """The nodes on which a task with these volumes would find data that nobody vouches for."""
    return frozenset(copy.node_id for name in volumes for copy in view.copies_of(name) if not copy.holders)


def why_away(view: View, home: Home) -> str:
    """What is wrong with the node where the data is, "" if it takes tasks."""
    node, status = view.nodes.get(home.copy.node_id), view.node_statuses.get(home.copy.node_id)
    if node is None or status is None:
        return "was removed from the cluster"
    if node.availability is not Availability.ACTIVE:
        return "is being drained" if node.availability is Availability.DRAIN else "is paused"
    if status.state is NodeState.READY:
        return ""
    if status.trouble:
        return f"can't work: {status.trouble}"
    return "is down" if status.state is NodeState.DOWN else "is out of reach"


# Writing.


def hold(draft: Draft, service: Service, task: Task, volumes: tuple[str, ...]) -> None:
    """The slot's data is on the task's node from now on."""
    status = draft.node_statuses.get(task.node_id)
    hostname = status.description.hostname if status is not None else ""
    for name in volumes:
        copy = draft.volumes.get(f"{name}@{task.node_id}") or Volume(name=name, node_id=task.node_id, hostname=hostname)
        holders = _sorted({*copy.holders, _holder(service, task)})
        started = draft.status_of(task.id).state >= TaskState.STARTING
        draft.put(msgspec.structs.replace(copy, holders=holders, since=copy.since or (draft.now if started else Instant(0))))


def settle_volumes(slots: Slots) -> None:
    """Note which copies have data by now, also of tasks that were placed before anybody kept account of it; and forget those
    to which nothing was ever written. What a node that is out of reach has written, nobody knows."""
    draft, service = slots.draft, slots.service
    for slot in slots:
        specs = {task.id: draft.specs.get(task.spec) for task in slot.tasks if task.node_id}
        kept = {task_id: volumes for task_id, row in specs.items() if row is not None and (volumes := kept_volumes(row.spec))}
        if not kept:
            continue
        open_at = {task.node_id for task in slot.tasks if not is_terminal(draft.status_of(task.id).state)}
        written = {task.node_id for task in slot.tasks if _may_have_written(draft, task)}
        used_on: dict[str, NodeId] = {}  # by the newest task that was started
        for task in [task for task in reversed(slot.tasks) if task.id in kept]:
            volumes = tuple(name for name in kept[task.id] if used_on.get(name, task.node_id) == task.node_id)
            state = draft.status_of(task.id).state
            if is_live(task) and TaskState.ASSIGNED <= state <= TaskState.FAILED:
                if not _is_away(draft, task.node_id):  # else its data may have been given up
                    hold(draft, service, task, volumes)
                    used_on |= dict.fromkeys(volumes if state >= TaskState.STARTING else (), task.node_id)
            elif task.node_id in written or task.node_id not in open_at:
                _settle_ended(draft, service, task, kept[task.id], has_data=task.node_id in written)
            _leave(draft, service, task, [name for name in kept[task.id] if name not in volumes])


def _is_away(view: View, node_id: NodeId) -> bool:
    status = view.node_statuses.get(node_id)
    return status is None or status.state is NodeState.DOWN


def _leave(draft: Draft, service: Service, task: Task, volumes: list[str]) -> None:
    """A later task of the slot was started with these volumes on another node. A slot holds one copy of each."""
    holder = _holder(service, task)
    for name in volumes:
        if (copy := draft.volumes.get(f"{name}@{task.node_id}")) is not None and holder in copy.holders:
            release(draft, copy, holder)


def _may_have_written(view: View, task: Task) -> bool:
    """Whether the task has ended and may have run before. One that was told to stop has an exit code only if it had been
    started: what came in between may never have reached a manager."""
    status = view.status_of(task.id)
    if status.state in (TaskState.SHUTDOWN, TaskState.REJECTED):
        return status.exit_code is not None
    return is_terminal(status.state)


def _settle_ended(draft: Draft, service: Service, task: Task, volumes: tuple[str, ...], *, has_data: bool) -> None:
    """The copy has data once a task that may have run has ended: its record may go before the others have ended. If all tasks
    of the slot on this node have ended and none ran, the slot lets go of the copy."""
    holder = _holder(service, task)
    for name in volumes:
        copy = draft.volumes.get(f"{name}@{task.node_id}")
        if copy is None or copy.since or holder not in copy.holders:
            continue
        if has_data:
            draft.put(msgspec.structs.replace(copy, since=draft.now))
        else:
            release(draft, copy, holder)


def give_up_lost(draft: Draft, service: Service, task: Task, volumes: tuple[str, ...]) -> None:
    """Let the slot start without its data where the node that has it is down or gone."""
    holder = _holder(service, task)
    for copy in [copy for name in volumes for copy in draft.copies_of(name) if holder in copy.holders]:
        if _is_away(draft, copy.node_id):
            release(draft, copy, holder)
            name, where = task_name(service, task), copy.hostname or copy.node_id
            draft.event("volume.given_up", name, f"starts without its data in {copy.name} on {where}", stack=service.stack)


def release(draft: Draft, copy: Volume, *holders: Holder) -> None:
    """These slots have nothing to do with the copy any more. One that nothing was written to is forgotten."""
    left = _sorted(set(copy.holders) - set(holders))
    if left or copy.since:
        draft.put(msgspec.structs.replace(copy, holders=left))
    else:
        draft.delete(Volume, copy.key)


def _holder(service: Service, task: Task) -> Holder:
    """The slot of a task, by the service's name: a stack that is deployed again has its data."""
    return Holder(service=service.name, slot=task.slot)


def _sorted(holders: set[Holder]) -> tuple[Holder, ...]:
    return tuple(sorted(holders, key=lambda one: (one.service, one.slot)))
