"""Backs up and restores the volumes of a node.

A backup reads a volume twice: once while it is in use, which may take hours, and then what has changed since, while nobody
writes. If the first reading finds what the last backup has, there is no second one. A restore lays everything out beside the
volume and then exchanges the two at once, so at no moment there is half a volume, and the content before it is kept.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Protocol

from stackd.agent.executor.base import VolumeBackend
from stackd.agent.executor.exec import Command
from stackd.agent.executor.monitor.kernel import exchange
from stackd.agent.tasks.runner import Worker
from stackd.agent.tasks.task_set import Workforce
from stackd.agent.volumes.paused_tasks import Holding
from stackd.api.agent.volumes import BackUp, BackupMade, Restore
from stackd.backup.restic import Made, Restic
from stackd.backup.snapshots import NODE, WHOLE
from stackd.base.errors import Retry, StackdError
from stackd.base.texts import both_ends
from stackd.base.time import SECOND, Duration
from stackd.engine.state.taskstate import TaskState

log = logging.getLogger(__name__)

HOLD_SECONDS = 60.0
"""What takes longer is given up: the service goes on, and the backup has failed."""

BEFORE_SECONDS = 3600.0
"""How long the command may take that runs before a backup."""

SAID_CHARACTERS = 500
"""How much of its output is told if it fails."""


class Tell(Protocol):
    """Says what is being done. `stops`: what uses the volume has to stop now."""

    def __call__(self, step: str, *, stops: bool = False) -> None: ...


class VolumeKeeper:
    """Works on one volume at a time for each, over all sessions with managers."""

    def __init__(self, volumes: VolumeBackend, workforce: Workforce, holding: Holding, hostname: Callable[[], str]) -> None:
        self._volumes = volumes
        self._workforce = workforce
        self._holding = holding
        self._hostname = hostname
        self._busy: set[str] = set()

    async def back_up(self, restic: Restic, order: BackUp, tell: Tell) -> BackupMade:
        """Raises StackdError, also for what the command before it says."""
        with self._alone(order.volume):
            folder, node = await self._folder(order.volume), f"{NODE}{self._hostname()}"
            reading = _telling(tell, "reads the volume")
            if order.before:
                tell("runs the command before it")
                await self._run_before(order)
                made = await restic.back_up(folder, order.label, (node, WHOLE), order.parent, gently=True, heed=reading)
                return _result(made, 0, 0.0)
            first = await restic.back_up(folder, order.label, (node,), order.parent, gently=True, heed=reading)
            if not first.changed:
                return _result(first, 0, 0.0)
            begun = time.monotonic()
            async with self._held(order, tell):
                try:
                    async with asyncio.timeout(HOLD_SECONDS):
                        second = await restic.back_up(folder, order.label, (node, WHOLE), first.snapshot)
                except TimeoutError:
                    why = f"the last part took longer than {HOLD_SECONDS:.0f} s, and nobody is held longer"
                    raise StackdError("backup.held_too_long", why, retry=Retry.LATER) from None
            held = time.monotonic() - begun
            try:
                await restic.forget(first.snapshot)
            except StackdError as error:  # it counts for nobody, and goes when old snapshots do
                log.info("first snapshot not removed: volume=%s error=%s", order.volume, error.message)
            return _result(second, first.added_bytes, held)

    @asynccontextmanager
    async def leaving(self, restic: Restic, order: BackUp, tell: Tell) -> AsyncIterator[BackupMade]:
        """Back up a volume that goes to another node: inside the block nobody uses it here any more, nor after one that was
        broken off (see `Workforce.leaving`)."""
        with self._alone(order.volume):
            folder, node = await self._folder(order.volume), f"{NODE}{self._hostname()}"
            reading = _telling(tell, "reads the volume")
            first = await restic.back_up(folder, order.label, (node,), order.parent, gently=True, heed=reading)
            begun = time.monotonic()
            async with self._workforce.leaving(order.volume):
                tell("waits until what uses it has stopped", stops=True)
                await self._workforce.until_unused(order.volume)
                second = await restic.back_up(folder, order.label, (node, WHOLE), first.snapshot)
                yield _result(second, first.added_bytes, time.monotonic() - begun)

    async def _folder(self, volume: str) -> Path:
        folder = await self._volumes.volume_folder(volume)
        if folder is None:
            raise StackdError("backup.volume.missing", f"this node has no volume {volume}")
        return folder

    @asynccontextmanager
    async def _held(self, order: BackUp, tell: Tell) -> AsyncIterator[None]:
        """Nobody writes to the volume inside the block."""
        async with self._workforce.withheld(order.volume):
            if order.stops:
                tell("waits until what uses it has stopped", stops=True)
                await self._workforce.until_unused(order.volume)
                yield
                return
            users = self._workforce.users_of(order.volume)
            if any(worker.status.state is TaskState.STARTING for worker in users):
                why = "a task that uses the volume is just being started"
                raise StackdError("backup.volume.busy", why, retry=Retry.LATER)
            tell("reads what has changed meanwhile; what uses the volume is paused")
            async with self._holding.paused([worker for worker in users if _runs(worker)]):
                yield

    async def _run_before(self, order: BackUp) -> None:
        worker = next(filter(_runs, self._workforce.users_of(order.volume)), None)
        if worker is None:
            hint = "start the service, or leave the command out"
            raise StackdError("backup.before.nowhere", "no task that uses the volume runs here", hint=hint)
        said = b""
        running = await worker.controller.run(Command(argv=("sh", "-c", order.before)))
        try:
            async with asyncio.timeout(BEFORE_SECONDS):
                async for _, data in running.output():
                    said = (said + data)[-SAID_CHARACTERS:]
                code = await running.ended()
        except TimeoutError:
            why = f"the command before the backup took longer than {BEFORE_SECONDS:.0f} s"
            raise StackdError("backup.before.failed", why) from None
        finally:
            await running.close()
        if code:
            text = both_ends(" ".join(said.decode(errors="replace").split()), SAID_CHARACTERS)
            raise StackdError("backup.before.failed", f"the command before the backup ended with code {code}: {text}")

    async def restore(self, restic: Restic, order: Restore, tell: Tell) -> bool:
        """Returns whether there was something in the volume before, which is in `into` now."""
        with self._alone(order.over or order.into):
            if await self._volumes.volume_folder(order.into) is not None:
                raise StackdError("backup.volume.exists", f"this node has a volume {order.into} already")
            is_done = False
            try:
                folder = await self._volumes.volume_folder(order.into, make=True)
                assert folder is not None
                tell("restores")
                await _lay_out(restic, order.snapshot, folder)
                if order.over:
                    was_empty = await self._exchange(order.over, folder, tell)
                is_done = True
            finally:
                if not is_done:
                    await self._volumes.remove_volume(order.into)
            if not order.over:
                return False
            if was_empty:
                await self._volumes.remove_volume(order.into)
            return not was_empty

    async def _exchange(self, volume: str, fresh: Path, tell: Tell) -> bool:
        """Put this content in place of the volume's, and that here; whether there was none."""
        async with self._workforce.withheld(volume):
            if self._workforce.users_of(volume):
                tell("waits until what uses it has stopped", stops=True)
                await self._workforce.until_unused(volume)
            present = await self._volumes.volume_folder(volume, make=True)
            assert present is not None
            was_empty = not any(present.iterdir())
            _exchange(present, fresh)
            return was_empty

    @contextmanager
    def _alone(self, volume: str) -> Iterator[None]:
        if volume in self._busy:
            raise StackdError("backup.volume.busy", f"{volume} is just being backed up or restored", retry=Retry.LATER)
        self._busy.add(volume)
        try:
            yield
        finally:
            self._busy.discard(volume)


def _runs(worker: Worker) -> bool:
    return worker.status.state is TaskState.RUNNING


def _telling(tell: Tell, step: str) -> Callable[[float], None]:
    return lambda share: tell(f"{step}: {share:.0%}")


def _result(made: Made, added_before: int, held_seconds: float) -> BackupMade:
    return BackupMade(
        snapshot=made.snapshot,
        size_bytes=made.size_bytes,
        added_bytes=made.added_bytes + added_before,
        held_ns=Duration(round(held_seconds * SECOND)),
    )


async def _lay_out(restic: Restic, snapshot: str, folder: Path) -> None:
    """Put what a snapshot has in place of an empty folder, with the folder's own owner and rights."""
    place = folder.with_name(".restoring")
    await asyncio.to_thread(shutil.rmtree, place, ignore_errors=True)
    await restic.restore(snapshot, place)
    found = list(place.iterdir())
    if len(found) != 1 or not found[0].is_dir():
        raise StackdError("backup.snapshot.foreign", "the snapshot is not one of a volume")
    folder.rmdir()
    found[0].rename(folder)
    place.rmdir()


def _exchange(first: Path, second: Path) -> None:
    """At one stroke where the file system can do that, else in three steps."""
    try:
        exchange(str(first), str(second))
    except OSError:
        aside = first.with_name(".exchanging")
        os.rename(first, aside)
        os.rename(second, first)
        os.rename(aside, second)
