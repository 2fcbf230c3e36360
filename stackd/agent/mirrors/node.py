"""All of a node's copies of mirrors: their loops, and their part in the session with the leader and in a shutdown."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from stackd.agent.mirrors import leaving
from stackd.agent.mirrors.files import MirrorFiles
from stackd.agent.mirrors.keeper import CopyKeeper
from stackd.agent.mirrors.order_file import list_copies
from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.agent.mirrors import MirrorAssignments, MirrorReports
from stackd.api.rpc.stream import Stream
from stackd.base.ids import NodeId
from stackd.drbd import events
from stackd.drbd.device import Device
from stackd.engine.state.values.mirrors import Disk, MirrorAssignment
from stackd.util.retry import first_of

log = logging.getLogger(__name__)

SWITCH_SECONDS = 20.0
"""Time for which a shutdown lets the leader switch a mirror to the other node."""
RELEASE_SECONDS = 60.0
"""Time after which a shutdown goes on without a copy that can't be unmounted."""
ANSWER_SECONDS = 10.0
"""Time for which a shutdown then answers the leader, so that the other node can go on alone."""

_POLL_SECONDS = 0.05
_NAME = re.compile(r"\w[\w.-]{0,99}", re.ASCII)


class Kernel(NamedTuple):
    """The adapter for DRBD."""

    device: Callable[[str, Path], Device] = Device
    watch: Callable[[Callable[[], None]], Coroutine[None, None, None]] = events.watch


REAL_KERNEL = Kernel()


class NodeMirrors:
    """The copies in `directory`, whose loops run in `group`. Without any, nothing runs."""

    def __init__(
        self, node_id: NodeId, directory: Path, files: MirrorFiles, group: asyncio.TaskGroup, kernel: Kernel = REAL_KERNEL
    ) -> None:
        self._node_id = node_id
        self._directory = directory
        self._files = files
        self._group = group
        self._kernel = kernel
        self._keepers: dict[str, CopyKeeper] = {}
        self._loops: dict[str, asyncio.Task[None]] = {}
        self._assignments: dict[str, MirrorAssignment] = {}
        self._watcher: asyncio.Task[None] | None = None
        self._is_leaving = False
        self._changed = asyncio.Event()
        self._assigned = asyncio.Event()
        """Set once the present session has brought assignments."""
        files.on_change = self._changed.set
        for name in list_copies(directory):
            self._start(name)

    def assign(self, message: MirrorAssignments) -> None:
        for assignment in message.mirrors:
            if not _NAME.fullmatch(assignment.mirror):
                log.warning("ignored a mirror with an invalid name: mirror=%r", assignment.mirror)
        self._assignments = {one.mirror: one for one in message.mirrors if _NAME.fullmatch(one.mirror)}
        self._files.assign([self._without_old_order(one) for one in self._assignments.values()])
        self._follow_assignments()
        self._assigned.set()

    def serve(self, stream: Stream[FromManager, FromAgent], group: asyncio.TaskGroup) -> None:
        """Send the reports for as long as a session lasts, from its first assignments on."""
        self._assigned.clear()
        group.create_task(self._send_reports(stream))

    def reports(self) -> MirrorReports:
        found = {name: keeper.report for name, keeper in sorted(self._keepers.items())}
        unknown = tuple(name for name, report in found.items() if report is None)
        return MirrorReports(reports=tuple(filter(None, found.values())), unknown=unknown)

    def expect_shutdown(self) -> None:
        for keeper in self._keepers.values():
            keeper.is_host_stopping = True

    async def stop_for_host(self, has_leader: Callable[[], bool]) -> tuple[str, ...]:
        """Release all copies, after their tasks have stopped. Return the mirrors whose devices are left."""

        def should_stay(keeper: CopyKeeper) -> bool:
            if keeper.copy is None:
                return False
            return leaving.should_stay(keeper.order, self._node_id, keeper.copy, has_leader=has_leader())

        def is_awaited(keeper: CopyKeeper) -> bool:
            return has_leader() and leaving.is_awaited(keeper.order, self._node_id)

        await self._wait_while(should_stay, SWITCH_SECONDS)
        left = await self._release()
        await self._wait_while(is_awaited, ANSWER_SECONDS)
        return left

    async def leave_cluster(self, tasks_ended: Coroutine[None, None, None]) -> None:
        """Release all copies after their tasks, and forget their orders. The data stays, as that of other volumes does.

        No leader can resume frozen writes any more, so their tasks end only with the release.
        """
        await first_of(tasks_ended, self._wait_for_freeze())
        left = await self._release()
        for loop in self._loops.values():
            loop.cancel()
        for name, keeper in self._keepers.items():
            try:
                if name not in left:
                    await keeper.forget_order()
                    log.warning("kept the data of a mirror: path=%s", self._directory / name)
            except OSError as error:
                log.warning("failed to forget a mirror: mirror=%s error=%s", name, error)

    async def _wait_for_freeze(self) -> None:
        while not any(keeper.copy is not None and keeper.copy.is_frozen for keeper in self._keepers.values()):
            await asyncio.sleep(_POLL_SECONDS)

    async def _release(self) -> tuple[str, ...]:
        self._is_leaving = True
        for keeper in self._keepers.values():
            keeper.leave()
        await self._wait_while(_has_device, RELEASE_SECONDS)
        left = tuple(name for name, keeper in self._keepers.items() if _has_device(keeper))
        if left:
            log.warning("timed out releasing mirrors: mirrors=%s seconds=%s", ",".join(left), RELEASE_SECONDS)
        return left

    async def _wait_while(self, condition: Callable[[CopyKeeper], bool], seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while any(map(condition, self._keepers.values())):
                    await asyncio.sleep(_POLL_SECONDS)

    async def _send_reports(self, stream: Stream[FromManager, FromAgent]) -> None:
        await self._assigned.wait()
        for keeper in self._keepers.values():
            keeper.drop_outdated_report()
        sent = None
        while True:
            self._changed.clear()
            if (reports := self.reports()) != sent:
                await stream.send(reports)
                sent = reports
            await self._changed.wait()

    def _without_old_order(self, assignment: MirrorAssignment) -> MirrorAssignment:
        """Keep a deposed leader's list of volumes from counting, as its order doesn't."""
        keeper = self._keepers.get(assignment.mirror)
        if keeper is not None and assignment.order is not None and keeper.has_later_order(assignment.order):
            return replace(assignment, order=None)
        return assignment

    def _follow_assignments(self) -> None:
        for name, assignment in self._assignments.items():
            if name not in self._keepers and self._needs_keeper(assignment):
                self._start(name)
        for name, keeper in self._keepers.items():
            keeper.assign(self._assignments.get(name))

    def _needs_keeper(self, assignment: MirrorAssignment) -> bool:
        if assignment.order is None:
            return False
        if not assignment.removes_files or self._node_id in (assignment.order.primary, assignment.order.secondary):
            return True
        return (self._directory / assignment.mirror).exists()

    def _start(self, name: str) -> None:
        device = self._kernel.device(name, self._directory / name)
        keeper = self._keepers[name] = CopyKeeper(name, self._node_id, device, self._files, self._group, self._changed.set)
        if self._is_leaving:
            keeper.leave()
        self._loops[name] = self._group.create_task(self._keep(keeper), name=f"mirror {name}")
        if self._watcher is None:
            self._watcher = self._group.create_task(self._kernel.watch(self._wake_all), name="events of mirrors")

    async def _keep(self, keeper: CopyKeeper) -> None:
        await keeper.run()
        log.info("deleted a copy: mirror=%s", keeper.name)
        del self._keepers[keeper.name], self._loops[keeper.name]
        if not self._keepers and self._watcher is not None:
            self._watcher.cancel()
            self._watcher = None
        self._follow_assignments()  # it may have been assigned again meanwhile
        self._changed.set()

    def _wake_all(self) -> None:
        for keeper in self._keepers.values():
            keeper.wake()


def _has_device(keeper: CopyKeeper) -> bool:
    return keeper.copy is None or keeper.copy.is_attached or keeper.copy.disk is Disk.FAILED
