"""Carries out the actions on one copy of a mirror.

A step that changes DRBD's state is short, and the copy's loop waits for it. Work on the filesystem blocks while the writes are
frozen, and reserving the space takes minutes, so both run in the background, and wake the loop when they end. They change
nothing on which the leader's choices rest.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import assert_never

from stackd.agent.mirrors.attempts import Attempts, blocking
from stackd.agent.mirrors.files import MirrorFiles
from stackd.agent.mirrors.next_action import Action
from stackd.drbd.device import Device
from stackd.engine.state.values.mirrors import MirrorAssignment

log = logging.getLogger(__name__)

USERS_POLL_SECONDS = 0.25
USERS_PATIENCE_SECONDS = 30.0
"""Time after which a process that keeps the filesystem busy is reported. Tasks need a while to stop."""

WORK = {
    Action.CREATE: "create the copy",
    Action.RESET: "prepare the second copy",
    Action.ATTACH: "attach the copy",
    Action.PROMOTE: "become the primary",
    Action.MOUNT: "mount the copy",
    Action.GROW: "extend the copy",
    Action.CONNECT: "connect to the other copy",
    Action.DISCONNECT: "cut the link",
    Action.RESUME: "resume the writes",
    Action.DEMOTE: "stop being the primary",
    Action.KILL_USERS: "kill the users of the copy",
    Action.DROP_DISK: "drop the copy's disk",
    Action.TEAR_DOWN: "remove the copy's device",
}
_UNMOUNTING = "unmount the copy"
_FILLING = "extend the filesystem"
_RESERVING = "reserve the copy's space"


class CopySteps:
    """The steps for the mirror `name`. The background work runs in `group`, and calls `wake` when it ends."""

    def __init__(
        self,
        name: str,
        device: Device,
        files: MirrorFiles,
        attempts: Attempts,
        group: asyncio.TaskGroup,
        wake: Callable[[], None],
    ) -> None:
        self.reserved_bytes = 0
        """The size that the files can hold, without an extension that is under way."""
        self.is_unmounting = False
        self._name = name
        self._device = device
        self._files = files
        self._attempts = attempts
        self._group = group
        self._wake = wake
        self._wanted: Action | None = None
        self._is_filesystem_busy = False
        self._is_unmounted = False
        """The unmount has finished since the last attempt at a step that needs it."""
        self._filled_bytes = 0
        self._reserving: threading.Event | None = None
        """While the files are being extended, the event that stops it."""

    @property
    def is_idle(self) -> bool:
        return not self._is_filesystem_busy and self._reserving is None

    async def take(self, action: Action, assignment: MirrorAssignment | None) -> bool:
        """Get on with an action, and return True if a step was tried. Otherwise it waits for a delay or for the background.

        Only a node that is leaving may lack an assignment.
        """
        if not self._attempts.is_due(WORK[action]) or not self._prepare(action, assignment):
            return False
        log.info("changing a copy: mirror=%s step=%s", self._name, action.name.lower())
        self._is_unmounted = False
        await self._attempts.run(WORK[action], self._perform(action, assignment))
        return True

    def want(self, action: Action | None) -> None:
        """Note the action that is due, so that an unmount which is no longer needed doesn't begin."""
        self._wanted = action
        if action not in (Action.DEMOTE, Action.TEAR_DOWN):
            self._is_unmounted = False
            self._attempts.forget(_UNMOUNTING)

    def reserve(self, size_bytes: int) -> None:
        """Extend the files to a size in the background. With 0, stop that."""
        if size_bytes <= self.reserved_bytes:
            self._attempts.forget(_RESERVING)
            if self._reserving is not None:
                self._reserving.set()
        elif self._reserving is None and self._attempts.is_due(_RESERVING):
            self._reserving = threading.Event()
            self._group.create_task(self._reserve(size_bytes, self._reserving), name=f"space of mirror {self._name}")

    def note_reserved(self, size_bytes: int) -> None:
        if self._reserving is None:
            self.reserved_bytes = size_bytes

    def fill_device(self, size_bytes: int) -> None:
        """Extend a serving copy's filesystem to its device. Each daemon tries that, since the last may have been killed."""

        async def fill() -> None:
            await blocking(self._device.fill_device)
            self._filled_bytes = size_bytes

        if size_bytes != self._filled_bytes:
            self._start_on_filesystem(_FILLING, fill)

    def stop_filling(self) -> None:
        self._attempts.forget(_FILLING)

    def _prepare(self, action: Action, assignment: MirrorAssignment | None) -> bool:
        """Start the background work of an action, and return True if a step is left that can be taken now."""
        match action:
            case Action.CREATE | Action.RESET | Action.GROW:
                return self.reserved_bytes >= _size_of(assignment)
            case Action.MOUNT:
                self._start_on_filesystem(WORK[action], partial(blocking, self._device.mount))
                return False
            case Action.DEMOTE | Action.TEAR_DOWN if not self._is_unmounted:
                self._start_on_filesystem(_UNMOUNTING, self._unmount)
                return False
            case _:
                return True

    async def _perform(self, action: Action, assignment: MirrorAssignment | None) -> None:
        device = self._device
        match action:
            case Action.CREATE:
                assert assignment is not None
                await blocking(partial(device.create, assignment.number, _size_of(assignment)))
                self._filled_bytes = _size_of(assignment)
            case Action.RESET:
                assert assignment is not None
                await blocking(partial(device.reset, assignment.number, _size_of(assignment)))
            case Action.ATTACH:
                assert assignment is not None
                await blocking(partial(device.attach, assignment.number))
            case Action.CONNECT:
                assert assignment is not None
                addresses = (assignment.address, assignment.peer_address)
                await blocking(partial(device.connect, assignment.number, *addresses, assignment.secret))
            case Action.GROW:
                await blocking(partial(device.grow, _size_of(assignment)))
            case Action.PROMOTE:
                await blocking(device.promote)
            case Action.DISCONNECT:
                await blocking(device.disconnect)
            case Action.RESUME:
                await blocking(device.resume)
            case Action.DEMOTE:
                await blocking(device.demote)
            case Action.KILL_USERS:
                await self._files.kill_users(self._name, device.root)
            case Action.DROP_DISK:
                await blocking(device.drop_disk)
            case Action.TEAR_DOWN:
                await blocking(device.tear_down)
            case Action.MOUNT:
                raise AssertionError("it has only background work")
            case _:
                assert_never(action)

    def _start_on_filesystem(self, work: str, attempt: Callable[[], Awaitable[None]]) -> None:
        async def run() -> None:
            await self._attempts.run(work, attempt())
            self._is_filesystem_busy = False
            self._wake()

        if not self._is_filesystem_busy and self._attempts.is_due(work):
            self._is_filesystem_busy = True
            self._group.create_task(run(), name=f"filesystem of mirror {self._name}")

    async def _unmount(self) -> None:
        """Unmount the filesystem once nothing uses it, unless that is called off first."""
        deadline = asyncio.get_running_loop().time() + USERS_PATIENCE_SECONDS
        while self._wanted in (Action.DEMOTE, Action.TEAR_DOWN):
            user = await self._files.release(self._name, self._device.root)
            if not user:
                break
            if asyncio.get_running_loop().time() > deadline:
                raise OSError(errno.EBUSY, user)
            await asyncio.sleep(USERS_POLL_SECONDS)
        if self._wanted not in (Action.DEMOTE, Action.TEAR_DOWN):
            return
        self.is_unmounting = True
        try:
            await blocking(self._device.unmount)
        finally:
            self.is_unmounting = False
        self._is_unmounted = True

    async def _reserve(self, size_bytes: int, stop: threading.Event) -> None:
        log.info("reserving the space of a copy: mirror=%s bytes=%d", self._name, size_bytes)
        try:
            await self._attempts.run(_RESERVING, blocking(partial(self._device.files.reserve, size_bytes, stop)))
        finally:
            stop.set()
        self._reserving = None
        self._wake()


def _size_of(assignment: MirrorAssignment | None) -> int:
    assert assignment is not None
    assert assignment.order is not None
    return assignment.order.size_bytes
