"""API representations of the nodes' disks, and the problems of those that are filling up."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import DiskView, ProblemView
from stackd.base.formatting import format_binary_size
from stackd.base.time import Instant
from stackd.engine.state.disks import DiskUsage
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name

NEARLY_FULL_PERCENT = 95
"""Disk usage at which the low-space problem gets a more urgent text, which triggers a new notification."""


def disk_view(disk: DiskUsage) -> DiskView:
    return DiskView(
        path=disk.path,
        used_bytes=disk.used_bytes,
        free_bytes=disk.free_bytes,
        percent=int(disk.percent),
        inodes_percent=disk.inodes_percent,
        filling=disk.is_filling,
    )


def disk_problems(view: View, _now: Instant) -> Iterator[ProblemView]:
    """Yield a problem for each disk whose space or inodes are running out. A node that is down keeps its last figures, so that
    its problem doesn't seem to be resolved.
    """
    for status in view.node_statuses.values():
        for disk in status.description.disks:
            if not disk.is_filling:
                continue
            name = node_name(view, status.id)
            state = "is nearly full" if disk.fullest_percent >= NEARLY_FULL_PERCENT else "is filling up"
            if disk.inodes_percent > disk.percent:
                usage = f"{disk.inodes_percent}% of its inodes are used"
            else:
                usage = f"{int(disk.percent)}% used, {format_binary_size(disk.free_bytes) or '0B'} free"
            yield ProblemView(
                level="act",
                kind="disk",
                subject=name,
                what=f"the disk of {disk.path} on node {name} {state}",
                why=usage + (" at the last report" if status.state is NodeState.DOWN else ""),
                next=f"free space on {name} or enlarge the disk; `stackd image prune` there removes unused images",
                remind_daily=True,
            )
