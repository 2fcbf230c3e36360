"""Notices that a task has written to an anonymous volume, which then becomes its replica's data (design/volumes).

Such a volume gets the name under which the replica keeps it, and is reported like one that had the name from the start. The
task isn't disturbed. The last look comes before the report of the task's end, so that its successor is placed with the data.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Container
from functools import partial
from pathlib import Path, PurePosixPath

from msgspec.structs import replace

from stackd.agent.executor.base import Controller
from stackd.agent.layers import rules
from stackd.agent.layers.looks import SETTLING_TIME, is_checked
from stackd.agent.tasks.progress import TaskProgress
from stackd.base.errors import TaskFault
from stackd.base.time import Instant, after
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import DataMount
from stackd.engine.state.values.layers import is_in_any
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.spec.volumes.anonymous_volumes import Keeping, is_generated_folder, keeping_of
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

LOOK_SECONDS = 1.0
REST_FACTOR = 500
"""A large volume is read less often, so that the looks take this fraction of a processor at most."""

LOOK_LIMIT_SECONDS = 10.0
"""Time after which a volume counts as written, because too much of it is left to read."""

LISTEN_POLL_SECONDS = 0.2

MAX_PREPARATIONS = 10
"""A task is prepared again only for a volume that was kept meanwhile. If that goes on, the executor never mounts the volume."""

_TEMPORARY_FOLDERS = frozenset({".cache", "__pycache__", "cache", "sessions", "temp", "tmp"})
_TEMPORARY_SUFFIXES = (".lock", ".pid", ".pyc", ".tmp")


class AnonymousVolumes:
    """The anonymous volumes of one task that its replica doesn't keep yet."""

    def __init__(self, task: TaskProgress, controller: Controller) -> None:
        self._task = task
        self._controller = controller
        self._was_single = task.assignment.is_single
        """Tells the last task of a single replica from those of a service that is scaled from three to none."""
        self._folders: dict[str, Path] | None = None
        self._started_at = Instant(0)
        self._listening_at = Instant(0)
        self._preparations = 1
        self._looking = asyncio.Lock()
        self._looked_seconds = 0.0

    async def before_start(self) -> bool:
        """Return True if the task must be prepared again, because its predecessor has left data since. Raises TaskFault."""
        self._started_at = Instant(time.time_ns())
        self._folders = None
        if not (self._task.assignment.is_single and await self._controller.lacks_kept_volume()):
            return False
        if self._preparations == MAX_PREPARATIONS:
            message = f"internal error: the task lacks a volume of its replica after {MAX_PREPARATIONS} preparations"
            raise TaskFault("agent.executor.broken", message)
        self._preparations += 1
        return True

    async def watch(self) -> None:
        """Look at the volumes of a running task until all are kept. Raises TaskFault."""
        if not await self._unkept():
            return
        await self._await_listener()
        while await self._unkept():
            self._was_single = self._was_single or self._task.assignment.is_single
            self._looked_seconds = 0.0
            await self.keep_written()
            await asyncio.sleep(max(LOOK_SECONDS, REST_FACTOR * self._looked_seconds))

    async def keep_written(self) -> None:
        """Keep and report the volumes that the task has written to. It may be called at any moment. Raises TaskFault."""
        assignment = self._task.assignment
        if not (self._was_single and assignment.is_single) or self._task.status.state < TaskState.STARTING:
            return
        async with self._looking:
            folders = await self._unkept()
            written = [target for target, folder in folders.items() if await self._has_data(target, folder)]
            for target in written:
                await self._keep(target)

    async def _has_data(self, target: str, folder: Path) -> bool:
        assignment = self._task.assignment
        keeping = keeping_of(self._task.spec, target, is_single=True, has_compose_restart=assignment.has_compose_restart)
        if keeping is Keeping.NEVER or is_in_any(target, assignment.disposable_paths):
            return False
        if keeping is Keeping.ALWAYS:
            return True  # the container is older than the settings, and its successor expects the volume by its name
        ignored = {str(folder / os.path.relpath(path, target)) for path in assignment.disposable_paths}
        since = self._counts_since(target) if keeping is Keeping.ONCE_WRITTEN else Instant(0)
        if since is not None and await self._look(partial(is_written, folder, since, ignored)):
            return True
        if self._task.spec.lifecycle:
            return await self._look(partial(differs_from_image, folder, ignored, with_generated=True))
        if not assignment.has_compose_restart or any(map(is_generated_folder, PurePosixPath(target).parts)):
            return False
        return await self._look(partial(differs_from_image, folder, ignored, with_generated=False))

    async def _look(self, look: Callable[[], bool]) -> bool:
        def timed() -> bool:
            began = time.thread_time()  # on a busy host, the time that passes would put off the next look for minutes
            found = look()
            self._looked_seconds += time.thread_time() - began
            return found

        return await asyncio.wrap_future(run_detached(timed, "look at volume"))

    async def _keep(self, target: str) -> None:
        assignment = self._task.assignment
        name = kept_volume_name(assignment.service_id, assignment.service, assignment.slot, target)
        try:
            await self._controller.keep_volume(target, name)
        except OSError as error:
            log.warning("failed to keep an anonymous volume: task=%s path=%s reason=%s", assignment.name, target, error)
            return
        log.info("keeping an anonymous volume that was written to: task=%s path=%s volume=%s", assignment.name, target, name)
        self._folders = None
        data = (*self._task.status.data, DataMount(name=name, target=target))
        self._task.amend(replace(self._task.status, data=tuple(dict.fromkeys(data))))

    async def _unkept(self) -> dict[str, Path]:
        if self._folders is None:
            self._folders = await self._controller.unkept_volumes()
        return self._folders

    def _counts_since(self, target: str) -> Instant | None:
        """Return the time after which every change in a volume is data, or None if that time hasn't come."""
        status = self._task.status
        if self._task.spec.lifecycle:
            return self._started_at or status.at  # a program for Compose may make its keys at the first start only
        if status.state < TaskState.RUNNING:
            return None
        if is_checked(self._task.assignment, status) or rules.is_named_for_data(PurePosixPath(target)):
            return status.at
        return self._listening_at or after(status.at, SETTLING_TIME)

    async def _await_listener(self) -> None:
        """Note when a task without a check begins to serve. Until then, its entry point may be copying code."""
        status = self._task.status
        if is_checked(self._task.assignment, status) or not (self._started_at and self._was_single):
            return
        moment = status.at
        while moment < status.at + SETTLING_TIME:
            if self._controller.listeners(status.pid):
                self._listening_at = moment
                return
            await self.keep_written()
            await asyncio.sleep(LISTEN_POLL_SECONDS)
            moment = Instant(time.time_ns())


def is_written(folder: Path, since: Instant, ignored: Container[str]) -> bool:
    """Return True if a file below `folder` has changed after `since`, apart from temporary and `ignored` ones. It blocks."""
    # An upload may bring its own modification time.
    return _has_file(folder, lambda file: file.st_ctime_ns > since, ignored, with_generated=True)


def differs_from_image(folder: Path, ignored: Container[str], *, with_generated: bool) -> bool:
    """Return True if any run of a container has written a file in its volume `folder`. It blocks.

    The files from the image keep their modification times, also under `chown -R`. So they are older than the directory around
    the volume, which was made just before them, or else they are dated in the future.
    """
    try:
        made_at = folder.parent.stat().st_mtime_ns
    except FileNotFoundError:
        return False  # the container has been removed

    def is_new(file: os.stat_result) -> bool:
        return made_at < file.st_mtime_ns <= file.st_ctime_ns

    return _has_file(folder, is_new, ignored, with_generated=with_generated)


def _has_file(folder: Path, counts: Callable[[os.stat_result], bool], ignored: Container[str], *, with_generated: bool) -> bool:
    deadline = time.monotonic() + LOOK_LIMIT_SECONDS
    folders = [str(folder)]
    for path in folders:
        try:
            with os.scandir(path) as entries:
                for entry in entries:
                    if time.monotonic() > deadline:
                        return True
                    if entry.path in ignored:
                        continue
                    if entry.is_dir(follow_symlinks=False):
                        if entry.name not in _TEMPORARY_FOLDERS and (with_generated or not is_generated_folder(entry.name)):
                            folders.append(entry.path)
                    elif _is_counted_file(entry, counts):
                        return True
        except FileNotFoundError, NotADirectoryError:
            continue  # the task has removed the folder meanwhile
        except OSError:
            return True  # what can't be read may be data
    return False


def _is_counted_file(entry: os.DirEntry[str], counts: Callable[[os.stat_result], bool]) -> bool:
    if entry.name.endswith(_TEMPORARY_SUFFIXES) or not entry.is_file(follow_symlinks=False):
        return False
    try:
        return counts(entry.stat(follow_symlinks=False))
    except FileNotFoundError:
        return False
