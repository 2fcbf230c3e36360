"""The loop for one copy of a mirror: store the order, look, report, and take the step that `next_action` names.

The loop does these in turn, so a report follows the end of every step of an earlier order. It acts only on an order that a
session has brought to this daemon. Until then it only looks, so a restart changes nothing in the kernel.
"""

from __future__ import annotations

import asyncio
import dataclasses
import shutil
from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from stackd.agent.mirrors import leaving
from stackd.agent.mirrors.attempts import Attempts, blocking
from stackd.agent.mirrors.files import MirrorFiles
from stackd.agent.mirrors.next_action import Action, may_start_task, next_action, replaces
from stackd.agent.mirrors.order_file import OrderFile, StoredOrder
from stackd.agent.mirrors.steps import WORK, CopySteps
from stackd.base.ids import NodeId
from stackd.drbd.device import Device, Look
from stackd.engine.state.values.mirrors import CopyState, Disk, Link, MirrorAssignment, MirrorOrder, MirrorPhase, MirrorReport
from stackd.util.retry import wait_event

LOOK_SECONDS = 20.0
"""Interval of the looks that notice what DRBD has no event for, such as a filling filesystem."""
SYNCING_LOOK_SECONDS = 3.0
PROGRESS_STEP_PERCENT = 5

_LOADING = "read the copy's order"
_STORING = "store the order"
_LOOKING = "look at the copy"
_REMOVING = "delete the copy"
_STEPS_OF_ONE_ORDER = tuple(work for action, work in WORK.items() if action is not Action.CONNECT)
"""Each attempt to connect has an order of its own, so its delay and its error last until a link comes up."""


class CopyKeeper:
    """Keeps this node's copy of the mirror `name`. It calls `on_change` after each look."""

    def __init__(
        self,
        name: str,
        node_id: NodeId,
        device: Device,
        files: MirrorFiles,
        group: asyncio.TaskGroup,
        on_change: Callable[[], None],
    ) -> None:
        self.name = name
        self.copy: CopyState | None = None
        """The latest look."""
        self.order: MirrorOrder | None = None
        """The order that the node follows, or None while it only looks."""
        self.is_removed = False
        self.is_host_stopping = False
        self._node_id = node_id
        self._device = device
        self._files = files
        self._on_change = on_change
        self._due = asyncio.Event()
        self._attempts = Attempts(name)
        self._steps = CopySteps(name, device, files, self._attempts, group, self.wake)
        self._order_file = OrderFile(device.files.directory)
        self._is_loaded = False
        self._stored: StoredOrder | None = None
        self._assignment: MirrorAssignment | None = None
        self._connected_for: MirrorOrder | None = None
        self._refused_for: MirrorOrder | None = None
        self._refusals = 0
        """The attempts to connect that DRBD has given up since a link was last up."""
        self._is_leaving = False
        self._look = Look(CopyState())
        self._report: MirrorReport | None = None
        self._used_percent = 0
        self._used_at = -LOOK_SECONDS

    @property
    def report(self) -> MirrorReport | None:
        """Return the latest report, with the present state of the volumes, or None if there is none yet."""
        if self._report is None:
            return None
        contents = self._files.contents(self.name)
        return replace(
            self._report,
            error=self._attempts.error or self._report.error,
            volume_error=contents.error,
            volumes=contents.volumes,
            moved_out=contents.moved_out,
            is_measuring=contents.is_measuring,
        )

    def assign(self, assignment: MirrorAssignment | None) -> None:
        if assignment != self._assignment:
            self._assignment = assignment
            self.wake()

    def has_later_order(self, order: MirrorOrder) -> bool:
        return self._stored is not None and not replaces(order, self._stored.order)

    def drop_outdated_report(self) -> None:
        """Keep a report from a new leader if a later order is stored. After a restore, it asks for the latest one."""
        if self._report is not None and self._stored is not None and self._report.order != self._stored.order:
            self._report = None

    def leave(self) -> None:
        """Release the copy for the rest of this daemon's life, whatever the orders are. The loop still answers them."""
        self.is_host_stopping = True
        self._is_leaving = True
        self.wake()

    def wake(self) -> None:
        self._due.set()

    async def forget_order(self) -> None:
        """Turn the files into those of no mirror, after the loop has ended. Raises OSError."""
        await self._files.forget(self.name)
        await blocking(self._order_file.remove)

    async def run(self) -> None:
        """Follow the orders until the copy is deleted."""
        while not self.is_removed:
            self._due.clear()
            is_due = await self._pass()
            self._on_change()
            delay = self._attempts.take_delay()
            if not is_due:
                is_syncing = self._look.copy.link is Link.SYNCING
                await wait_event(self._due, min(delay, SYNCING_LOOK_SECONDS if is_syncing else LOOK_SECONDS))

    async def _pass(self) -> bool:
        """Look once, and return True if the next pass is due at once."""
        assignment = self._assignment
        order = await self._accept(assignment)
        if order != self.order:
            self._attempts.forget(*_STEPS_OF_ONE_ORDER)
        self.order = order
        if not await self._attempt(_LOOKING, self._take_look):
            return False

        copy = self._look.copy
        action = self._next_action(copy)
        self._steps.want(action)
        if action is None:
            self._attempts.forget(*_STEPS_OF_ONE_ORDER)
        self._note_link(copy.link)
        if self._is_worth_reporting(copy, action):
            self._make_report(copy)
        self._on_change()
        if assignment != self._assignment:
            return True

        self._keep_size(copy, action)
        if action is None:
            return await self._remove_if_ordered()
        has_acted = await self._steps.take(action, assignment)
        if has_acted and action is Action.CONNECT:
            self._connected_for = order
        return has_acted

    async def _attempt(self, work: str, attempt: Callable[[], Awaitable[None]]) -> bool:
        """Try work that needs no pause after a success, and return True if it has succeeded."""
        if not self._attempts.is_due(work):
            return False
        if await self._attempts.run(work, attempt()):
            self._attempts.forget(work)
            return True
        self.wake()  # the next pass finds out how long to wait
        return False

    async def _accept(self, assignment: MirrorAssignment | None) -> MirrorOrder | None:
        """Store an assignment's order, and return it if the node may follow it."""
        if not self._is_loaded and not await self._attempt(_LOADING, self._load):
            return None
        if assignment is None or assignment.order is None or self.has_later_order(assignment.order):
            self._attempts.forget(_STORING)
            return None
        wanted = StoredOrder(order=assignment.order, number=assignment.number, volumes=assignment.volumes)
        if wanted != self._stored and not await self._attempt(_STORING, partial(self._store, wanted)):
            return None
        return assignment.order

    async def _load(self) -> None:
        self._stored = await blocking(self._order_file.load)
        self._is_loaded = True

    async def _store(self, stored: StoredOrder) -> None:
        await blocking(partial(self._order_file.store, stored))
        self._stored = stored

    async def _take_look(self) -> None:
        was_unmounting = self._steps.is_unmounting
        look = await blocking(self._device.look)
        copy = look.copy
        if was_unmounting or self._steps.is_unmounting:
            copy = replace(copy, is_mounted=False)
        # This comes first, so that no task starts after the search for users.
        self._files.follow(self.name, None if self._is_leaving else self.order, copy, self._device.root)
        used = replace(copy, has_users=True)
        needs_search = look.copy.is_mounted and self._next_action(used) != self._next_action(copy)  # it reads all of /proc
        if needs_search and await self._files.has_users(self._device.root):
            copy = used
        self._steps.note_reserved(look.reserved_bytes)
        self._look = dataclasses.replace(look, copy=copy)
        self.copy = copy

    def _next_action(self, copy: CopyState) -> Action | None:
        if self._is_leaving:
            return leaving.next_action(copy)
        if self.order is None:
            return None
        return next_action(self.order, self._node_id, copy, has_connected=self._connected_for == self.order)

    def _note_link(self, link: Link) -> None:
        if link in (Link.SYNCING, Link.IN_SYNC):
            self._attempts.forget(WORK[Action.CONNECT])
            self._refusals = 0
        elif link is Link.DOWN and self.order == self._connected_for and self.order not in (None, self._refused_for):
            self._refused_for = self.order
            self._refusals += 1

    def _is_worth_reporting(self, copy: CopyState, action: Action | None) -> bool:
        """Return False if the leader would draw a wrong conclusion from a state that is about to change.

        A link that is still down would count as refused. One that is still up would rule out this copy, and cause a failover.
        """
        if action is Action.CONNECT:
            return False
        if self._is_leaving and copy.is_attached:
            return False  # the leader could choose this copy just before it goes away
        if action is Action.DISCONNECT:
            return self._attempts.has_failed(WORK[action])
        return not (self.is_host_stopping and leaving.would_invite_link(self.order, copy))

    def _make_report(self, copy: CopyState) -> None:
        if self._stored is None:
            return
        now = asyncio.get_running_loop().time()
        percent = 100 * self._look.used_share
        if not copy.is_mounted:
            self._used_percent = 0
        elif abs(percent - self._used_percent) >= 1 and (not self._used_percent or now - self._used_at >= LOOK_SECONDS / 2):
            self._used_percent = round(percent)
            self._used_at = now
        self._report = MirrorReport(
            mirror=self.name,
            node_id=self._node_id,
            order=self._stored.order,
            copy=copy,
            error=self._describe_trouble(copy),
            reserved_bytes=self._steps.reserved_bytes,
            used_bytes=-(-copy.size_bytes * self._used_percent // 100),
            synced_percent=self._look.synced_percent - self._look.synced_percent % PROGRESS_STEP_PERCENT,
            number=self._stored.number,
            assigned_volumes=self._stored.volumes,
        )

    def _describe_trouble(self, copy: CopyState) -> str:
        if self.order is not None and self._is_missing(self.order, copy):
            return f"its files in {self._device.files.directory} are missing or damaged"
        if self._refusals > 1:  # the first one is usually settled by comparing all blocks
            return "DRBD keeps refusing the link to the other copy; `journalctl -k -g drbd` on the node says why"
        return ""

    def _is_missing(self, order: MirrorOrder, copy: CopyState) -> bool:
        """Return True if the primary's files are gone. They are left alone, since a user may yet bring them back."""
        return copy.disk is Disk.ABSENT and order.primary == self._node_id and order.phase is not MirrorPhase.CREATING

    def _keep_size(self, copy: CopyState, action: Action | None) -> None:
        self._steps.reserve(self._bytes_to_reserve(copy))
        if self.order is not None and action is None and may_start_task(self.order, self._node_id, copy):
            self._steps.fill_device(copy.size_bytes)
        elif not copy.is_mounted:
            self._steps.stop_filling()

    def _bytes_to_reserve(self, copy: CopyState) -> int:
        if self.order is None or self._assignment is None or self._is_leaving:
            return 0
        if not self._is_named(self.order) or self._is_missing(self.order, copy):
            return 0
        return max(self.order.size_bytes, self._assignment.reserve_bytes)

    async def _remove_if_ordered(self) -> bool:
        if self.order is None or self._is_named(self.order) or self._assignment is None or not self._assignment.removes_files:
            return False
        if self._steps.is_idle:
            self.is_removed = await self._attempt(_REMOVING, self._remove)
        return self.is_removed

    async def _remove(self) -> None:
        await self._files.forget(self.name)
        await blocking(self._device.remove_files)
        await blocking(partial(shutil.rmtree, self._device.files.directory))

    def _is_named(self, order: MirrorOrder) -> bool:
        return self._node_id in (order.primary, order.secondary)
