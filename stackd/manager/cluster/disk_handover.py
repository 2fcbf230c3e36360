"""Hands the leadership over when the leader's disk is too full for its work (design/state).

Raft's log is preallocated, so such a leader can stay in office for long, while it fetches no commit and stores no image. Each
handover leads to a manager with at least twice the free space, so the leadership never circles between full disks.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence

from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.engine.state.status import NodeStatus, SourceStatus
from stackd.engine.state.values import NodeState, Role
from stackd.engine.state.values.disks import NEARLY_FULL_PERCENT, DiskUsage
from stackd.engine.state.view import View
from stackd.gitops.git.command import NO_SPACE
from stackd.manager.core.controller import Controller
from stackd.manager.core.lookup import node_name
from stackd.raft.consensus import Cluster, Member

log = logging.getLogger(__name__)

CHECK_SECONDS = 5.0

RETRY_SECONDS = 60.0
"""Pause after a failed handover. The cluster accepts no change during each attempt."""

MARGIN_BYTES = 64 * 1024 * 1024
"""Free space that a successor needs beyond twice the leader's. With less, it is about to be full too."""

NO_INODES_PERCENT = 99
"""Usage of inodes from which the leader's free bytes are of no use."""


class DiskHandover:
    """Runs on the leader `me`. `measure` returns the present usage of its data directory's disk, if it can be measured."""

    def __init__(
        self, me: NodeId, view: Callable[[], View], consensus: Cluster, measure: Callable[[], Sequence[DiskUsage]]
    ) -> None:
        self._me = me
        self._view = view
        self._consensus = consensus
        self._measure = measure
        self.controller = Controller("disk-handover", self.reconcile, (SourceStatus,), CHECK_SECONDS)

    async def reconcile(self) -> None:
        view = self._view()
        for disk in self._measure():
            if not is_too_full(view, self._me, disk):
                continue
            if successor := choose_successor(view, await self._consensus.members(), disk):
                await self._hand_over(successor, disk)

    async def _hand_over(self, successor: NodeId, disk: DiskUsage) -> None:
        name = node_name(self._view(), successor)
        log.warning("handing the leadership over, because the disk is too full: path=%s to=%s", disk.path, name)
        try:
            await self._consensus.transfer_leadership(successor)
        except StackdError as error:
            log.warning("failed to hand the leadership over: to=%s reason=%s", name, error.message)
            await asyncio.sleep(RETRY_SECONDS)


def is_too_full(view: View, leader: NodeId, disk: DiskUsage) -> bool:
    """Return True if the leader's disk is short of space, and something has failed for it."""
    if disk.is_filling and any(status.error_code == NO_SPACE for status in view.source_statuses.values()):
        return True
    status = view.node_statuses.get(leader)
    return disk.fullest_percent >= NEARLY_FULL_PERCENT and status is not None and status.is_unhealthy


def choose_successor(view: View, members: Sequence[Member], disk: DiskUsage) -> NodeId | None:
    """Return the manager with the most free space that can take over from a leader with this disk, if there is one."""
    own_bytes = disk.free_bytes if disk.inodes_percent < NO_INODES_PERCENT else 0
    successor = max(_candidates(view, members), key=_certain_room, default=None)
    if successor is None or _certain_room(successor) < 2 * own_bytes + MARGIN_BYTES:
        return None
    return successor.id


def _candidates(view: View, members: Sequence[Member]) -> Iterator[NodeStatus]:
    """Yield the healthy followers that can win an election at once, and are meant to stay managers."""
    for member in members:
        if member.is_leader or not (member.is_voter and member.is_connected and member.is_up_to_date):
            continue
        node = view.nodes.get(member.node)
        status = view.node_statuses.get(member.node)
        if node is None or status is None:
            continue
        if node.role is Role.MANAGER and status.state is NodeState.READY and not status.is_unhealthy:
            yield status


def _certain_room(status: NodeStatus) -> int:
    """Return the bytes that are surely free on each of a node's disks. It reports only changes of one percent or more."""
    disks = status.description.disks
    if any(disk.inodes_percent >= NEARLY_FULL_PERCENT for disk in disks):
        return 0
    return min((disk.free_bytes - (disk.used_bytes + disk.free_bytes) // 100 for disk in disks), default=0)
