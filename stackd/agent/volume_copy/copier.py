"""Runs a node's copies in threads, one at a time for each volume or host folder."""

from __future__ import annotations

import asyncio
import errno
import threading
from collections.abc import Callable, Container
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path

from stackd.agent.volume_copy.marks import CopyMarks, Step
from stackd.agent.volume_copy.transfer import Order, copy_once
from stackd.engine.state.volumes.persistent_volumes import names_overlap
from stackd.util.threads import run_detached


class VolumeCopier:
    """The copies of one node. All operations raise OSError."""

    def __init__(self, directory: Path) -> None:
        self.marks = CopyMarks(directory)
        self._running: dict[str, Future[None]] = {}

    def is_busy(self, storage: str) -> bool:
        """Return True if a copy into a volume or folder is under way, or was interrupted."""
        running = (name for name, work in self._running.items() if not work.done())
        unfinished = (mark.storage for mark in self.marks.all() if mark.step is not Step.SETTLED)
        return any(names_overlap(storage, name) for name in (*running, *unfinished))

    async def copy(self, order: Order) -> None:
        """Carry out a copy. If this is cancelled, it ends soon, done or undone. Raises ConflictError too."""
        cancelled = threading.Event()

        def check() -> None:
            if cancelled.is_set():
                raise OSError(errno.ECANCELED, "the task no longer needs the copy")

        try:
            await self.run(order.mark.storage, partial(copy_once, order, self.marks, check))
        finally:
            cancelled.set()

    async def run(self, storage: str, work: Callable[[], None]) -> None:
        """Make a blocking call once no other works on a volume or folder, even one whose caller has given up."""
        await self.wait(storage)
        self._running = {name: earlier for name, earlier in self._running.items() if not earlier.done()}
        self._running[storage] = run_detached(work, "copy into volume")
        await asyncio.wrap_future(self._running[storage])

    async def wait(self, storage: str) -> None:
        while others := [work for name, work in self._running.items() if names_overlap(storage, name) and not work.done()]:
            with suppress(Exception):  # its own caller reports that
                await asyncio.wrap_future(others[0])

    def forget_others(self, layers: Container[str]) -> None:
        """Delete the marks of finished copies whose source isn't among the containers that the node still has."""
        for mark in self.marks.all():
            if mark.layer not in layers and not self.is_busy(mark.storage):
                self.marks.delete(mark.key)
