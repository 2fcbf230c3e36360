"""Keeps a task pending while it is uncertain which data it should start on, or while its image is too old for that data."""

from __future__ import annotations

import shlex

from stackd.base.ids import NodeId, TaskId
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.slots.volumes.data_guard import describe_later_images, later_images
from stackd.engine.slots.volumes.locations import VolumeAffinity
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.task_waits import VOLUME_UNCHECKED, VOLUME_UNDECIDED
from stackd.engine.state.values import NodeState, Role
from stackd.engine.state.values.data_identity import Candidacy, ImageBuild
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import describe_dispute, find_dispute, node_argument, unclaimed_copies
from stackd.engine.state.volumes.departures import is_outside_cluster
from stackd.engine.state.volumes.missing_volumes import is_missing
from stackd.engine.state.volumes.restore_history import (
    awaited_backup,
    awaits_survey,
    data_history,
    is_new,
    survey_of,
    undecided_volumes,
    unsurveyed_target,
)
from stackd.spec.stack import TaskSpec


def blocked_by_disputes(
    view: View, tasks: list[Task], affinities: dict[TaskId, VolumeAffinity], volumes: tuple[str, ...]
) -> dict[TaskId, PlacementFailure]:
    """Return the tasks whose data contradicts the cluster's record, or has a rival that may be newer."""
    blocked = {}
    for name in volumes:
        for task in tasks:
            node_id = affinities[task.id].copy.node_id if task.id in affinities else task.node_id
            if (copy := find_dispute(view, name, node_id)) is not None:
                blocked[task.id] = _failure(VOLUME_UNDECIDED, f"{describe_dispute(copy)}; `stackd status` lists the choices")
    return blocked


def why_data_may_be_elsewhere(view: View, service: Service, volumes: tuple[str, ...]) -> PlacementFailure | None:
    """Return why a backup target or a node may have data in place of which a task would get empty or older volumes."""
    for name in volumes:
        if failure := _waits_for_target(view, name) or _waits_for_nodes(view, name):
            return failure
    return _waits_for_survey(view, service, volumes)


def _waits_for_survey(view: View, service: Service, volumes: tuple[str, ...]) -> PlacementFailure | None:
    if not (target := unsurveyed_target(view, service)):
        return None
    survey = survey_of(view, target)
    if survey is None or survey.at < service.created_at:
        return _failure(VOLUME_UNCHECKED, f"checking whether {target} has a backup of the new service {service.name}")
    if any(is_missing(view, name) for name in volumes):
        return None  # their restore holds the task, and reports the error
    why = f"cannot tell whether {target} has a backup of {service.name}: {survey.error}"
    return _failure(
        VOLUME_UNDECIDED, f"{why}; make {target} reachable, or set `x-stackd: {{volumes: {{when_missing: empty}}}}`"
    )


def why_image_is_too_old(view: View, service: Service, spec: TaskSpec) -> PlacementFailure | None:
    """Return a failure if a node has found that a later image has written to the data, and nobody has asked for this one."""
    record = view.data_writers.get(service.name)
    if record is None:
        return None
    if not record.has_overtaken(ImageBuild.of(spec.container)) or not (writes := later_images(view, service, spec)):
        return None
    return _failure(VOLUME_UNDECIDED, f"{describe_later_images(writes)}; `stackd status` lists the choices")


def _waits_for_target(view: View, name: str) -> PlacementFailure | None:
    """Hold back every user of a new volume, also one without backup settings of its own, such as a migration."""
    for volume in undecided_volumes(view) if is_new(view, name) and not is_missing(view, name) else ():
        if volume.name == name and awaited_backup(view, volume) is not None:
            why = f"volume {name} is new, but {volume.target} has another cluster's backup of it"
            return _failure(VOLUME_UNDECIDED, f"{why}; {choices_for_new_volume(view, name, volume.target)}")
        if volume.name == name and awaits_survey(view, volume):
            return _failure(VOLUME_UNCHECKED, f"checking whether {volume.target} has a backup of the new volume {name}")
    return None


def choices_for_new_volume(view: View, name: str, target: str) -> str:
    """Return the commands that let a volume start although its target has another cluster's backup."""
    users = [one.service for one in undecided_volumes(view) if one.name == name]
    taken = {one.node_id for one in unclaimed_copies(view, name) if one.candidacy is Candidacy.RESTORED}
    free = sorted((one for one in view.nodes.values() if one.id not in taken), key=lambda one: one.id)
    fitting = (node_argument(view, one.id) for one in free if users and not why_unfit(view, users, one.id))
    to = f" --to {next(fitting, 'NODE')}" if len(view.nodes) > 1 else ""
    restore = f"stackd volume restore {shlex.quote(name)} --from {target}{to}"
    reachable = (copy for copy in unclaimed_copies(view, name) if not is_outside_cluster(view, copy))
    nodes = (node_argument(view, copy.node_id) for copy in reachable if copy.candidacy is Candidacy.FOUND)
    found = "".join(f", or use the copy on {node}: `stackd volume abandon {name} --to {node}`" for node in nodes)
    return f"restore it: `{restore}`" + (found or f", or start empty: `stackd volume abandon {name}`")


def unreported_nodes(view: View, name: str) -> list[NodeId]:
    """Return the workers whose report a volume waits for after a cluster restore, because they may have its latest data.

    A volume with a recorded copy stops waiting for a node that is down: that copy's own mark says if it was moved away.
    """
    history = data_history(view)
    if not history.awaited or name in history.decided:
        return []
    has_copy = any(copy.holders or copy.candidacy is Candidacy.RESTORED for copy in view.copies_of(name))
    workers = (node.id for key in history.awaited if (node := view.nodes.get(key)) and node.role is Role.WORKER)
    statuses = filter(None, map(view.node_statuses.get, workers))
    return [status.id for status in statuses if not (has_copy and status.state is NodeState.DOWN)]


def _waits_for_nodes(view: View, name: str) -> PlacementFailure | None:
    if not (nodes := unreported_nodes(view, name)):
        return None
    node = node_argument(view, nodes[0])
    why = f"the cluster was restored, and {node} hasn't reported yet whether it has volume {name}"
    return _failure(VOLUME_UNCHECKED, f"{why}; if the node is gone, run `stackd node rm {node}`")


def _failure(code: str, message: str) -> PlacementFailure:
    return PlacementFailure(code, message, lacks_room=False)
