"""Says why no task may start on a mirror, and what a user can do about it."""

from __future__ import annotations

import shlex
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.engine.state.mirrors.members import describe_mirror
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values import NodeState
from stackd.engine.state.values.mirrors import Disk, MirrorOrder, MirrorPhase
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument


class MirrorWait(NamedTuple):
    """A sentence that says why tasks wait. Without `is_stuck`, the wait ends by itself. `hint` lists the ways out, if any."""

    message: str
    hint: str = ""
    is_stuck: bool = False


def is_connected(view: View, node_id: NodeId) -> bool:
    """Return True if a node's agent has a session, even if the node can't run tasks."""
    status = view.node_statuses.get(node_id)
    return status is not None and (status.state is NodeState.READY or status.is_unhealthy)


def is_absent(view: View, node_id: NodeId) -> bool:
    """Return True if a node was removed, or has been without a session for so long that it counts as down."""
    status = view.node_statuses.get(node_id)
    return status is None or (status.state is NodeState.DOWN and not status.is_unhealthy)


def usable_copies(view: View, mirror: Mirror) -> list[NodeId]:
    """Return the connected nodes whose copies have the data of some moment, which need not be the last."""
    usable = (report for report in mirror.reports if report.copy.disk in (Disk.CONSISTENT, Disk.UP_TO_DATE))
    return [
        report.node_id for report in usable if is_connected(view, report.node_id) and report.node_id not in mirror.discarded
    ]


def latest_order(mirror: Mirror) -> MirrorOrder:
    """Return the latest order that is known. While a mirror is disputed, a node may have a later one than its record."""
    return max((mirror.order, *(report.order for report in mirror.reports)), key=lambda order: order.epoch)


def awaited_reports(view: View, mirror: Mirror) -> list[NodeId]:
    """Return the nodes that may know a later order of a disputed mirror, and are expected to report."""
    awaited = []
    for node_id in mirror.unheard:
        status = view.node_statuses.get(node_id)
        if status is None or is_absent(view, node_id):
            continue
        if not is_connected(view, node_id) or status.description.mirror_support is not None:
            awaited.append(node_id)
    return awaited


def describe_wait(view: View, mirror: Mirror) -> MirrorWait | None:
    """Return why a mirror can't serve its volumes to a new task, or None if it can."""
    order = mirror.order
    subject = describe_mirror(mirror)
    primary = node_argument(view, order.primary)
    if mirror.is_disputed:
        return _describe_dispute(view, mirror)
    if order.phase is MirrorPhase.CHOOSING:
        return _describe_choice(view, mirror)
    if is_absent(view, order.primary):
        return _describe_absent_primary(view, mirror)
    if order.phase is MirrorPhase.HANDING_OVER or mirror.is_switching:
        return MirrorWait(f"{subject} is switching over from {primary} to {node_argument(view, order.secondary)}")
    report = mirror.answer_of(order.primary)
    if report is not None and report.any_error and not report.copy.is_serving:
        message = f"{subject} doesn't work on {primary}: {report.any_error}"
        return MirrorWait(message, _ways_out(view, mirror, []), is_stuck=True)
    if order.phase is MirrorPhase.CREATING:
        return MirrorWait(f"{subject} is being created on {primary}")
    if report is not None and report.copy.disk in (Disk.ABSENT, Disk.INCONSISTENT) and not mirror.is_whole:
        message = f"the only current copy of {subject}, on {primary}, is missing or damaged"
        return MirrorWait(message, _ways_out(view, mirror, []), is_stuck=True)
    return None


def _describe_dispute(view: View, mirror: Mirror) -> MirrorWait:
    why = f"the cluster's record of {describe_mirror(mirror)} may be outdated"
    if awaited := awaited_reports(view, mirror):
        return MirrorWait(f"{why}, and {_names(view, awaited)} must still report")
    latest = latest_order(mirror)
    silent = [node_id for node_id in (latest.primary, latest.secondary) if node_id and mirror.report_of(node_id) is None]
    return MirrorWait(f"{why}, and {_names(view, silent)} reported no copy", _ways_out(view, mirror, silent), is_stuck=True)


def _describe_choice(view: View, mirror: Mirror) -> MirrorWait:
    subject = describe_mirror(mirror)
    silent = [node_id for node_id in mirror.nodes if mirror.answer_of(node_id) is None]
    if any(not is_absent(view, node_id) for node_id in silent):
        return MirrorWait(f"checking which copy of {subject} has every write")
    message = f"no copy of {subject} is proven to have every confirmed write"
    if silent:
        message += f" without {_names(view, silent)}"
    return MirrorWait(message, _ways_out(view, mirror, silent), is_stuck=True)


def _describe_absent_primary(view: View, mirror: Mirror) -> MirrorWait:
    subject = describe_mirror(mirror)
    primary = node_argument(view, mirror.order.primary)
    if not mirror.is_whole:
        message = f"the only current copy of {subject} is on {primary}, which is down"
        return MirrorWait(message, _ways_out(view, mirror, [mirror.order.primary]), is_stuck=True)
    if is_absent(view, mirror.order.secondary):
        return MirrorWait(f"both nodes of {subject} are down", _ways_out(view, mirror, list(mirror.nodes)), is_stuck=True)
    return MirrorWait(f"{subject} stays on {primary}, whose daemon is silent, as long as the two copies are connected")


def _ways_out(view: View, mirror: Mirror, missing: list[NodeId]) -> str:
    ways = []
    if returning := [node_id for node_id in missing if node_id in view.nodes and not is_connected(view, node_id)]:
        ways.append(f"bring {_names(view, returning)} back")
    if not mirror.volumes:
        return ", or ".join(ways)
    volume = shlex.quote(min(mirror.volumes))
    order = latest_order(mirror)
    usable = usable_copies(view, mirror)
    recent = [node_id for node_id in usable if node_id in (order.primary, order.secondary)]
    for node_id in recent or usable:
        node = node_argument(view, node_id)
        copy = f"the copy on {node}, which may lack confirmed writes"
        if not recent:
            copy = f"the old copy on {node}, which lacks every write since it was replaced"
        ways.append(f"use {copy}: `stackd volume abandon {volume} --to {node}`")
    if not recent:
        ways.append(f"restore a backup: `stackd volume restore {volume} --to NODE`")
    return ", or ".join(ways)


def _names(view: View, nodes: list[NodeId]) -> str:
    return " and ".join(node_argument(view, node_id) for node_id in nodes)
