"""Sends the tasks of a mirror to its primary, and keeps them pending while it can't serve their volumes (design/mirrors)."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.ids import TaskId
from stackd.engine.schedule.mirror_nodes import choose_nodes, copies_in_use
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.slots.volumes.locations import VolumeAffinity
from stackd.engine.state.mirrors.groups import VolumeGroup, volume_groups
from stackd.engine.state.mirrors.members import describe_mirror
from stackd.engine.state.mirrors.tasks import mirror_holding, volumes_being_copied
from stackd.engine.state.mirrors.waits import MirrorWait, describe_wait
from stackd.engine.state.model import Task
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.services.task_waits import MIRROR_BUSY, MIRROR_UNAVAILABLE
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on, node_argument
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.spec.stack import TaskSpec


def with_mirror_affinities(
    view: View, spec: TaskSpec, tasks: Sequence[Task], affinities: dict[TaskId, VolumeAffinity]
) -> dict[TaskId, VolumeAffinity]:
    """Pin tasks to the primary of their mirror, also those that have never run, and those whose volumes are disposable."""
    if not view.mirrors:
        return affinities
    for name in persistent_volumes(spec):
        if (mirror := mirror_holding(view, name)) is None:
            continue
        mirrored = copy_on(view, name, mirror.order.primary)
        pinned = {}
        for task in tasks:
            known = affinities.get(task.id)
            if known is None or known.copy.node_id != mirrored.node_id:
                pinned[task.id] = VolumeAffinity(mirrored, known.copy if known is not None else None)
        affinities = affinities | pinned
    return affinities


def why_mirror_waits(view: View, spec: TaskSpec) -> PlacementFailure | None:
    """Return why tasks with this spec must wait for a mirror, or None."""
    volumes = persistent_volumes(spec)
    for group in volume_groups(view) if volumes else ():
        needed = [name for name in volumes if name in group.volumes]
        if needed and (wait := _wait_for_group(view, group, needed)) is not None:
            code = MIRROR_UNAVAILABLE if wait.is_stuck else MIRROR_BUSY
            return PlacementFailure(code, "; ".join(filter(None, (wait.message, wait.hint))), lacks_room=False)
    return None


def _wait_for_group(view: View, group: VolumeGroup, needed: list[str]) -> MirrorWait | None:
    for mirror in group.mirrors:
        own = [name for name in needed if name in mirror.names]
        if own and (wait := _wait_for_mirror(view, mirror, own)) is not None:
            return wait
    # A volume that has data serves as a plain one until it can move. A new one is created in the mirror.
    new = [name for name in needed if view.mirror_of(name) is None and not copies_in_use(view, name)]
    if not new:
        return None
    if len(group.mirrors) > 1:
        first, second, *_ = map(describe_mirror, group.mirrors)
        return MirrorWait(f"volume {new[0]} belongs both with {first} and with {second}", is_stuck=True)
    if not group.mirrors and (obstacle := choose_nodes(view, group).obstacle):
        return MirrorWait(f"no node can hold the mirror of {', '.join(group.volumes)}: {obstacle}", is_stuck=True)
    return MirrorWait(f"volume {new[0]} is being created in its mirror")


def _wait_for_mirror(view: View, mirror: Mirror, needed: list[str]) -> MirrorWait | None:
    subject = describe_mirror(mirror)
    primary = node_argument(view, mirror.order.primary)
    copied = [name for name in needed if name in volumes_being_copied(mirror)]
    joining = (volume for volume in mirror.incoming if volume.name in needed)
    new = [volume.name for volume in joining if not volume.source or not copies_in_use(view, volume.name)]
    is_needed = mirror.is_disputed or mirror.is_switching or copied or new or any(name in mirror.volumes for name in needed)
    if not is_needed:
        return None
    if (wait := describe_wait(view, mirror)) is not None:
        return wait
    if copied:
        return MirrorWait(
            f"volume {copied[0]} is being copied {'out of' if mirror.outgoing else 'into'} {subject} on {primary}"
        )
    if not new:
        return None
    report = mirror.answer_of(mirror.order.primary)
    if report is not None and report.move_error:
        return MirrorWait(f"cannot create volume {new[0]} in {subject} on {primary}: {report.move_error}", is_stuck=True)
    return MirrorWait(f"volume {new[0]} is being created in its mirror")
