"""Says what a mirror demands of the tasks that mount its volumes."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.base.ids import NodeId
from stackd.engine.state.indexes.ledger import is_schedulable
from stackd.engine.state.mirrors.members import mirror_of_task
from stackd.engine.state.model import Task
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values.mirrors import Link, MirrorPhase
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.slot_volumes import task_volumes


def mirrored_volumes(view: View, task: Task) -> tuple[str, ...]:
    """Return those of a task's volumes whose data is in a mirror."""
    if not view.mirrors:
        return ()
    return tuple(name for name in task_volumes(view, task) if mirror_holding(view, name) is not None)


def mirror_holding(view: View, volume: str) -> Mirror | None:
    """Return the mirror that has a volume's data. One that the volume is only joining doesn't."""
    mirror = view.mirror_of(volume)
    return mirror if mirror is not None and volume in mirror.volumes else None


def mirror_to_move(view: View, volumes: Iterable[str]) -> Mirror | None:
    """Return the mirror that has one of the volumes, or is copying it in. Such a volume can't move by itself."""
    for name in volumes:
        mirror = view.mirror_of(name)
        if mirror is not None and name in (*mirror.volumes, *volumes_being_copied(mirror)):
            return mirror
    return None


def node_with_data(view: View, name: str, used_on: NodeId) -> NodeId:
    """Return the node that now has the data which a task has used on the node `used_on`."""
    mirror = mirror_holding(view, name) if view.mirrors else None
    return used_on if mirror is None else mirror.order.primary


def is_deposed(view: View, task: Task) -> bool:
    """Return True if a task's data is served by another node now. None of its writes can succeed, even if it still runs."""
    if not task.node_id or not view.mirrors:
        return False
    mirrors = filter(None, map(view.mirror_of, mirrored_volumes(view, task)))
    return any(not mirror.is_disputed and mirror.order.primary != task.node_id for mirror in mirrors)


def volumes_being_copied(mirror: Mirror) -> tuple[str, ...]:
    """Return the volumes that the primary copies into or out of a mirror as soon as no task uses them.

    A node that can't, as for lack of room, reports an error. The tasks then go on with the data where it is.
    """
    report = mirror.report_of(mirror.order.primary)
    if mirror.is_disputed or report is None or report.move_error or report.order.phase is MirrorPhase.CREATING:
        return ()
    arriving = (volume.name for volume in mirror.incoming if volume.source == mirror.order.primary)
    return (*arriving, *mirror.outgoing)


def stops_for_copy(view: View, task: Task) -> bool:
    """Return True if a task must stop, because one of its volumes moves into or out of a mirror."""
    mirror = mirror_of_task(view, task)
    if mirror is None or task.node_id != mirror.order.primary:
        return False
    report = mirror.report_of(task.node_id)
    has_room = report is not None and not report.is_measuring
    return has_room and not set(volumes_being_copied(mirror)).isdisjoint(task_volumes(view, task))


def awaits_second_copy(view: View, task: Task) -> bool:
    """Return True if a task's mirror is catching up on a node that accepts tasks, so that it can switch over afterwards."""
    mirror = mirror_of_task(view, task)
    return mirror is not None and is_catching_up_to_switch(view, mirror) and not stops_for_copy(view, task)


def is_catching_up_to_switch(view: View, mirror: Mirror) -> bool:
    if mirror.order.phase is not MirrorPhase.CATCHING_UP:
        return False
    secondary = mirror.order.secondary
    report = mirror.answer_of(mirror.order.primary)
    is_sending = report is not None and report.copy.link in (Link.SYNCING, Link.IN_SYNC)
    return is_sending and is_schedulable(view.nodes.get(secondary), view.node_statuses.get(secondary))


def mirror_eviction_reason(view: View, task: Task) -> str:
    """Return the reason why a task's mirror needs it to stop, or ""."""
    mirror = mirror_of_task(view, task)
    if mirror is None or mirror.is_disputed:
        return ""
    if is_deposed(view, task):
        return f"its volumes are served by {node_argument(view, mirror.order.primary)} now"
    if task.node_id != mirror.order.primary:
        return ""
    if mirror.is_switching:
        return f"its volumes switch over to {node_argument(view, mirror.order.secondary)}"
    if stops_for_copy(view, task):
        return "its volumes move out of the mirror" if mirror.outgoing else "its volumes move into the mirror"
    return ""
