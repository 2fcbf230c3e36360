"""Stands in for the nodes of mirrors in a forecast. It assumes that each does at once what its order says.

A node that has reported an error, or a copy that it can't use, stays as it is.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import ReportMirrors
from stackd.engine.slots.slots import is_down
from stackd.engine.state.mirrors.members import tasks_on_primary
from stackd.engine.state.mirrors.waits import is_connected
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.task_state import has_process
from stackd.engine.state.values.mirrors import CopyState, Disk, Link, MirrorPhase, MirrorReport
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import task_volumes

_LINKED = (MirrorPhase.CATCHING_UP, MirrorPhase.WHOLE, MirrorPhase.HANDING_OVER)


def assumed_reports(view: View, connected_at_start: Collection[NodeId]) -> Iterator[ReportMirrors]:
    """Yield the reports of the nodes that have news. A node that was connected at the start, and isn't now, has died."""
    mirrors = sorted(view.mirrors.values(), key=lambda mirror: mirror.id)
    nodes = {node_id for mirror in mirrors for node_id in (*mirror.nodes, *mirror.discarded) if is_connected(view, node_id)}
    for node_id in sorted(nodes):
        assumed = [_assumed_report(view, mirror, node_id, connected_at_start) for mirror in mirrors]
        if assumed != [mirror.report_of(node_id) for mirror in mirrors]:
            yield ReportMirrors(node_id=node_id, reports=tuple(filter(None, assumed)))


def _assumed_report(view: View, mirror: Mirror, node_id: NodeId, connected_at_start: Collection[NodeId]) -> MirrorReport | None:
    last = mirror.report_of(node_id)
    if node_id in mirror.discarded:
        return None
    if mirror.is_disputed or node_id not in mirror.nodes or (last is not None and last.error):
        return last
    order = mirror.order
    if order.phase in _LINKED and not all(other in connected_at_start for other in mirror.nodes):
        return last  # a silent daemon says nothing about the link
    has_loss = not all(is_connected(view, other) for other in connected_at_start)
    if has_loss and node_id == order.secondary and order.phase in (MirrorPhase.ALONE, MirrorPhase.PREPARING):
        return last  # a new second copy takes too long to count as a way out of a loss
    report = last or MirrorReport(mirror=mirror.id, node_id=node_id, order=order, copy=CopyState())
    copy = _assumed_copy(view, mirror, node_id, report.copy)
    report = replace(report, order=order, copy=copy, reserved_bytes=max(report.reserved_bytes, mirror.size_bytes))
    if not copy.is_serving:
        return report
    in_use = _volumes_in_use(view, mirror)
    arrived = (volume.name for volume in mirror.incoming if volume.source in ("", node_id) and volume.name not in in_use)
    moved_out = tuple(name for name in mirror.outgoing if name not in in_use)
    return replace(report, volumes=tuple(sorted({*mirror.volumes, *arrived})), moved_out=moved_out)


def _assumed_copy(view: View, mirror: Mirror, node_id: NodeId, last: CopyState) -> CopyState:
    order = mirror.order
    is_primary = node_id == order.primary
    attached = CopyState(disk=Disk.UP_TO_DATE, size_bytes=order.size_bytes, is_attached=True)
    serving = replace(attached, is_primary=True, is_mounted=True)
    if order.phase is MirrorPhase.CREATING:
        return serving
    if order.phase is MirrorPhase.CHOOSING:
        return replace(last, link=Link.DOWN, is_frozen=last.is_primary)
    if order.phase in _LINKED:
        if not all(is_connected(view, other) for other in mirror.nodes):
            return replace(last, link=Link.WAITING)
        has_role = is_primary and order.phase is not MirrorPhase.HANDING_OVER
        return replace(serving if has_role else attached, link=Link.IN_SYNC, last_resync="forecast")
    if is_primary:
        return serving if last.disk in (Disk.CONSISTENT, Disk.UP_TO_DATE) else last
    if order.phase is MirrorPhase.PREPARING:
        return replace(attached, disk=Disk.INCONSISTENT, is_blank=True)
    return replace(last, link=Link.DOWN, is_primary=False, is_mounted=False, is_frozen=False)


def _volumes_in_use(view: View, mirror: Mirror) -> set[str]:
    if not (mirror.incoming or mirror.outgoing):
        return set()
    tasks = (task for task in tasks_on_primary(view, mirror) if has_process(view.status_of(task.id).state))
    return {name for task in tasks if not is_down(view, task) for name in task_volumes(view, task)}
