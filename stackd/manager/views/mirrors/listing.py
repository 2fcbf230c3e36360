"""Derives the state that users see of a mirror from its order and its nodes' reports. Read-only."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from stackd.api.views import MirrorState, MirrorView, VolumeView, rfc3339
from stackd.base.formatting import format_binary_size
from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.mirrors.wishes import rebuild_at
from stackd.engine.schedule.mirror_nodes import copy_obstacles, why_unsupported
from stackd.engine.slots.volumes.locations import why_unavailable
from stackd.engine.state.mirrors.members import members_of, nodes_with_left_copies
from stackd.engine.state.mirrors.tasks import is_catching_up_to_switch
from stackd.engine.state.mirrors.waits import describe_wait, is_absent
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.status import Volume
from stackd.engine.state.values.mirrors import Disk, Link, MirrorPhase
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.manager.core.lookup import node_name

_OBSTACLES_SHOWN = 3
_ADD_NODE = "add a server: run `stackd node add USER@HOST`"


class _Condition(NamedTuple):
    state: MirrorState
    message: str = ""
    choices: tuple[str, ...] = ()
    has_fault: bool = False


def mirror_views(view: View) -> tuple[MirrorView, ...]:
    return tuple(sorted((mirror_view(view, mirror) for mirror in view.mirrors.values()), key=lambda shown: shown.volumes))


def mirror_view(view: View, mirror: Mirror) -> MirrorView:
    order = mirror.order
    condition = _condition_of(view, mirror)
    members = members_of(view, mirror)
    answers = filter(None, map(mirror.answer_of, mirror.nodes))
    synced_percent = max((answer.synced_percent for answer in answers if answer.copy.link is Link.SYNCING), default=0)
    report = mirror.report_of(order.primary)
    is_whole = condition.state is MirrorState.WHOLE
    can_switch = is_whole and not why_unavailable(view, order.secondary)
    if condition.state is MirrorState.CATCHING_UP:
        can_switch = is_catching_up_to_switch(view, mirror)
    return MirrorView(
        id=mirror.id,
        state=condition.state.value,
        volumes=tuple(sorted(mirror.names)),
        services=tuple(service.name for service in members),
        stack=next((service.stack for service in members), ""),
        primary=node_name(view, order.primary) if order.primary else "",
        primary_id=order.primary,
        secondary=node_name(view, order.secondary) if order.secondary else "",
        secondary_id=order.secondary,
        synced_percent=100 if is_whole else synced_percent,
        size_bytes=order.size_bytes,
        wanted_bytes=mirror.size_bytes,
        used_bytes=report.used_bytes if report is not None else 0,
        since=rfc3339(mirror.incomplete_since),
        is_planned=mirror.is_planned,
        has_fault=condition.has_fault,
        can_switch=can_switch,
        message=condition.message,
        choices=condition.choices,
        left_on=tuple(node_name(view, node_id) for node_id in nodes_with_left_copies(mirror)),
    )


def mirror_view_of(view: View, copy: Volume) -> MirrorView | None:
    """Return the mirror that has a copy's data, or is getting it. A stale copy of the same name has none."""
    mirror = view.mirror_of(copy.name)
    if mirror is None or not (copy.holders or copy.node_id == mirror.order.primary):
        return None
    return mirror_view(view, mirror)


def left_copy_views(view: View) -> Iterator[VolumeView]:
    """Yield a row of `stackd volume ls` for each volume of a copy that was left on a node. No `Volume` records those."""
    for mirror in view.mirrors.values():
        for node_id in nodes_with_left_copies(mirror):
            status = view.node_statuses.get(node_id)
            for name in mirror.names:
                if all(copy.node_id != node_id for copy in view.copies_of(name)):
                    yield VolumeView(
                        name=name,
                        node=node_name(view, node_id),
                        node_id=node_id,
                        node_state=status.state if status is not None else "removed",
                        state="stale",
                        used_by=(),
                        since=None,
                        can_back_up=False,
                        mirror=mirror_view(view, mirror),
                    )


def _condition_of(view: View, mirror: Mirror) -> _Condition:
    if mirror.is_retired:
        return _Condition(MirrorState.ENDED, "no service uses it any more")
    if (wait := describe_wait(view, mirror)) is not None:
        choices = (wait.hint,) if wait.hint else ()
        if wait.is_stuck or mirror.is_disputed:
            return _Condition(MirrorState.WAITING, wait.message, choices, has_fault=wait.is_stuck)
        if is_absent(view, mirror.order.primary) and mirror.is_whole:
            return _Condition(MirrorState.WAITING, wait.message, (_bring_back(view, mirror.order.primary),), has_fault=True)
        state = MirrorState.CREATING if mirror.order.phase is MirrorPhase.CREATING else MirrorState.SWITCHING
        return _Condition(state, wait.message, choices)
    if (moving := _of_moving_volumes(view, mirror)) is not None:
        return moving
    if mirror.is_whole:
        return _of_whole_mirror(view, mirror)
    return _of_single_copy(view, mirror)


def _of_moving_volumes(view: View, mirror: Mirror) -> _Condition | None:
    """Describe a mirror that has yet to get the data of a volume, or to give it back."""
    primary = node_argument(view, mirror.order.primary)
    names = ", ".join(mirror.outgoing or (volume.name for volume in mirror.incoming))
    if not names:
        return None
    direction = "out of" if mirror.outgoing else "into"
    report = mirror.report_of(mirror.order.primary)
    if report is not None and report.move_error:
        message = f"{primary} cannot move {names} {direction} the mirror: {report.move_error}"
        return _Condition(MirrorState.WAITING, message, (f"remove the cause on {primary}; it tries again",), has_fault=True)
    for volume in mirror.incoming:
        if volume.source not in ("", mirror.order.primary) and not mirror.is_switching:
            message = f"volume {volume.name} isn't mirrored, because its data is on {node_argument(view, volume.source)}"
            choice = f"run `stackd volume move {shlex.quote(volume.name)} --to {primary}`"
            return _Condition(MirrorState.WAITING, message, (choice,), has_fault=True)
    state = MirrorState.ENDING if mirror.outgoing else MirrorState.CREATING
    return _Condition(state, f"{primary} is moving {names} {direction} the mirror")


def _of_whole_mirror(view: View, mirror: Mirror) -> _Condition:
    secondary = mirror.order.secondary
    if is_absent(view, secondary):
        message = f"the copies were last seen connected, but {node_argument(view, secondary)} is down, and can't take over"
        return _Condition(MirrorState.WAITING, message, (_bring_back(view, secondary),), has_fault=True)
    for report in filter(None, map(mirror.report_of, mirror.nodes)):
        if report.any_error:
            node = node_argument(view, report.node_id)
            return _Condition(MirrorState.WHOLE, f"{node} reports: {report.any_error}", (_examine(node),), has_fault=True)
    if mirror.size_bytes > mirror.order.size_bytes:
        return _Condition(MirrorState.WHOLE, f"its nodes are reserving {format_binary_size(mirror.size_bytes)}")
    return _Condition(MirrorState.WHOLE)


def _of_single_copy(view: View, mirror: Mirror) -> _Condition:
    order = mirror.order
    primary = node_argument(view, order.primary)
    if not order.secondary:
        obstacles, choices = _why_no_other_node(view, mirror)
        return _Condition(MirrorState.ALONE, f"no node can hold the second copy{obstacles}", choices, has_fault=True)
    if (fault := _fault_of_secondary(view, mirror)) is not None:
        return fault
    secondary = node_argument(view, order.secondary)
    own = mirror.answer_of(order.primary)
    if own is not None and own.any_error:
        return _Condition(MirrorState.ALONE, f"{primary} reports: {own.any_error}", (_examine(primary),), has_fault=True)
    if order.phase is MirrorPhase.ALONE:
        awaited = secondary if own is not None and own.copy.is_serving else primary
        return _Condition(MirrorState.ALONE, f"waiting for {awaited} to get its copy ready", (_examine(awaited),))
    if order.phase is MirrorPhase.PREPARING:
        return _Condition(MirrorState.CATCHING_UP, f"{secondary} is preparing the second copy")
    if own is not None and own.copy.link is Link.WAITING:
        choice = f"run `stackd doctor` on {primary} and on {secondary}"
        return _Condition(MirrorState.ALONE, f"{primary} is trying to connect to the copy on {secondary}", (choice,))
    work = "comparing every block with" if order.compares_all else "sending the changes to"
    return _Condition(MirrorState.CATCHING_UP, f"{primary} is {work} {secondary}")


def _fault_of_secondary(view: View, mirror: Mirror) -> _Condition | None:
    node_id = mirror.order.secondary
    node = node_argument(view, node_id)
    report = mirror.report_of(node_id)
    if node_id not in view.nodes:
        message, choices = "the node of the second copy was removed", []
    elif is_absent(view, node_id):
        message, choices = f"{node}, which has the second copy, is down", [_bring_back(view, node_id)]
    elif report is not None and report.error:
        message, choices = f"{node} can't keep the second copy: {report.error}", [_examine(node)]
    elif report is not None and report.copy.disk is Disk.FAILED:
        message, choices = f"the disk of the second copy has failed on {node}", [f"read `dmesg` on {node}, and repair its disk"]
    elif (obstacle := why_unsupported(view, node_id)) is not None:
        message, choices = f"{node} can't keep the second copy: {obstacle.message}", [f"for {node}, {obstacle.hint}"]
    else:
        return None
    obstacles, remedies = _why_no_other_node(view, mirror)
    if remedies:
        message += f"; no other node can take its place{obstacles}"
    elif (due := rfc3339(rebuild_at(view, mirror) or Instant(0))) is not None:
        message += f"; at {due[:19]}Z, another node takes its place"
    return _Condition(MirrorState.ALONE, message, (*choices, *remedies), has_fault=True)


def _why_no_other_node(view: View, mirror: Mirror) -> tuple[str, tuple[str, ...]]:
    """Return a remark on the nodes outside a mirror, and the ways to get one for a copy. There are none if a node is fit."""
    found = copy_obstacles(view, mirror.size_bytes, members_of(view, mirror), mirror)
    others = {node_argument(view, node_id): obstacle for node_id, obstacle in found.items() if node_id not in mirror.nodes}
    if None in others.values():
        return "", ()
    shown = sorted((node, obstacle) for node, obstacle in others.items() if obstacle is not None)[:_OBSTACLES_SHOWN]
    remark = "; ".join(f"{node}: {obstacle.message}" for node, obstacle in shown)
    choices = (f"for {node}, {obstacle.hint}" for node, obstacle in shown if obstacle.hint)
    return f" ({remark})" if remark else "", (*choices, _ADD_NODE)


def _bring_back(view: View, node_id: NodeId) -> str:
    return f"bring {node_argument(view, node_id)} back"


def _examine(node: str) -> str:
    return f"run `stackd doctor` on {node}, and read `journalctl -u stackd` there"
