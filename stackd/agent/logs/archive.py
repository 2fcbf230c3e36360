"""The logs of this node's removed tasks.

    STACK@SERVICE/SLOT.TASK.TIME.FORMAT/log[.N]     TIME is that of the first line; the directory's mtime is that of the removal
    STACK@SERVICE/SLOT.TASK.TIME.FORMAT/crashed     exists if the task ended although it should have gone on
    incoming/TASK/                                  a log that is being added

Files are hard-linked where possible, so adding a log costs the same whatever its size. The names are the only index: nothing is
kept in memory but the total size.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import shutil
import threading
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, unquote

from stackd.agent.executor.base import Controller
from stackd.agent.executor.log_files import LogFiles, LogFormat
from stackd.agent.executor.log_formats import format_lines
from stackd.agent.logs.reader import scan
from stackd.agent.logs.retention import StoredLog, logs_to_delete
from stackd.api.agent.log_filter import LineMatcher, read_matching
from stackd.api.agent.logs import LogFilter, LogTask
from stackd.api.agent.messages import Assignment
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import TaskId
from stackd.base.time import HOUR, SECOND, Clock
from stackd.engine.state.values.log_retention import LogRetention
from stackd.util.retry import wait_event

log = logging.getLogger(__name__)

MIN_LOG_BYTES = 1 << 16
"""The size that each log counts as at least. It limits the number of logs, and so the time to list them."""

COPY_LINES = 100_000
COPY_SECONDS = 10.0
"""Limits for copying a log that only Docker's API can read. The container's removal waits for the copy."""

PRUNED_SHARE = 0.9
"""The share of the size limit that pruning leaves in use, so that not every added log causes another pass."""

_ENTRY = re.compile(rf"(\d+)\.([^.]+)\.(\d+)\.({'|'.join(LogFormat)})")
_CRASHED = "crashed"
_EVERYTHING = LineMatcher(LogFilter())


class ArchivedLog(NamedTuple):
    task: LogTask
    first_at: int
    files: LogFiles


def log_task(assignment: Assignment) -> LogTask:
    return LogTask(id=assignment.id, stack=assignment.stack, service=assignment.service, slot=assignment.slot)


class LogArchive:
    """Keeps the logs of removed tasks in `directory`, for the time and within the size that the cluster sets."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self._directory = directory
        self._clock = clock
        self._retention: LogRetention | None = None
        """None until a manager has sent the setting. Nothing is deleted before, since it may be longer than the default."""
        self._bytes = 0
        self._limit = 0
        """The size limit as of the last pass, which also depends on the disk's free space."""
        self._due = asyncio.Event()
        self._moving = threading.Lock()
        """Keeps a service's empty directory from being deleted while a log is moved into it."""

    def set_retention(self, retention: LogRetention) -> None:
        if retention != self._retention:
            self._retention = retention
            self._due.set()

    async def run(self) -> None:
        """Delete logs that are too old or take too much space, until cancelled."""
        await self._due.wait()
        while True:
            self._due.clear()
            retention = self._retention or LogRetention()
            try:
                await asyncio.to_thread(self.prune, retention)
            except OSError as error:
                log.warning("failed to delete old logs: error=%s", error)
            except Exception:  # a bug in housekeeping must not stop the agent
                log.exception("failed to delete old logs")
            await wait_event(self._due, min(max(retention.age_ns / 20, SECOND) if retention.age_ns else HOUR, HOUR) / SECOND)

    async def add(self, assignment: Assignment, controller: Controller, has_crashed: bool = False) -> None:
        """Keep the log of a task that is about to be removed. A log that can't be kept doesn't prevent the removal, so this
        raises only TaskFault with Retry.LATER, if the Docker Engine is unavailable.
        """
        retention = self._retention or LogRetention()
        if not retention.age_ns or not assignment.service:
            return
        incoming = self._directory / "incoming" / quote(assignment.id, safe="")
        try:
            files = await controller.log_files() or await _copy_from_executor(controller, incoming / "copy")
            size = await asyncio.to_thread(
                self._store, log_task(assignment), files, incoming, retention.max_bytes // 2, has_crashed
            )
        except Exception as error:
            shutil.rmtree(incoming, ignore_errors=True)
            if isinstance(error, TaskFault) and error.retry is Retry.LATER:
                raise
            log.info("failed to keep a removed task's log: task=%s error=%s", assignment.name, error)
            return
        self._bytes += size
        if self._retention is not None and self._bytes > self._limit:
            self._due.set()

    def logs(self, wanted: Callable[[str, str], bool]) -> Iterator[ArchivedLog]:
        """Yield the archived logs of the services for whose stack and name `wanted` returns True. Blocks on I/O."""
        for folder in _names_in(self._directory):
            stack, is_service, service = map(unquote, folder.partition("@"))
            for name in _names_in(self._directory / folder) if is_service and wanted(stack, service) else ():
                if found := _ENTRY.fullmatch(name):
                    task = LogTask(id=TaskId(found[2]), stack=stack, service=service, slot=int(found[1]))
                    files = LogFiles(self._directory.joinpath(folder, name, "log"), LogFormat(found[4]))
                    yield ArchivedLog(task, int(found[3]), files)

    def prune(self, retention: LogRetention) -> None:
        """Delete the logs that exceed `retention`. The archive is also kept smaller than the free space on its disk. Blocks on
        I/O.
        """
        if not self._directory.exists():
            return
        now, counted = self._clock.now(), self._bytes
        stored = [_measure(one.files.path.parent) for one in self.logs(lambda _stack, _service: True)]
        total = sum(one.size for one in stored)
        self._limit = min(retention.max_bytes, (total + shutil.disk_usage(self._directory).free) // 2)
        max_bytes = self._limit if total <= self._limit else int(self._limit * PRUNED_SHARE)
        for one in logs_to_delete(stored, removed_before=now - retention.age_ns, max_bytes=max_bytes):
            shutil.rmtree(one.directory)
            total -= one.size
            with self._moving, contextlib.suppress(OSError):
                one.directory.parent.rmdir()
        self._bytes += total - counted
        for name in _names_in(incoming := self._directory / "incoming"):
            with contextlib.suppress(FileNotFoundError):
                if (incoming / name).stat().st_mtime_ns < now - HOUR:  # left by a crash
                    shutil.rmtree(incoming / name)

    def _store(self, task: LogTask, files: LogFiles, incoming: Path, max_bytes: int, has_crashed: bool) -> int:
        """Put the newest `max_bytes` of a log in the archive, and return the space that it takes."""
        staged = LogFiles(incoming / "staged" / "log", files.format)
        folder = self._directory / f"{quote(task.stack, safe='')}@{quote(task.service, safe='')}"
        try:
            _link_newest(files, staged, max_bytes)
            first = next(chain.from_iterable(scan(staged, _EVERYTHING)), None)
            if first is None:
                return 0
            if has_crashed:
                staged.path.with_name(_CRASHED).touch()
            entry = folder / f"{task.slot}.{task.id}.{first.at}.{files.format}"
            size = _measure(staged.path.parent).size
            with self._moving:
                if entry.exists():  # an earlier attempt to remove the task got this far
                    return 0
                folder.mkdir(exist_ok=True)
                staged.path.parent.rename(entry)
            return size
        finally:
            shutil.rmtree(incoming, ignore_errors=True)


async def _copy_from_executor(controller: Controller, path: Path) -> LogFiles:
    """Write the end of a task's log to `path`, as far as it can be read in time."""
    _make_parent(path)
    with path.open("wb") as file, contextlib.suppress(TimeoutError):
        async with (
            asyncio.timeout(COPY_SECONDS),
            contextlib.aclosing(read_matching(controller.logs, _EVERYTHING, follow=False, tail=COPY_LINES)) as blocks,
        ):
            async for block in blocks:
                file.write(format_lines(block))
    return LogFiles(path, LogFormat.LINES)


def _link_newest(source: LogFiles, target: LogFiles, max_bytes: int) -> None:
    """Hard-link the newest files of a log that fit in `max_bytes`. A file that fits in part, or is on another file system, is
    copied.
    """
    shutil.rmtree(target.path.parent, ignore_errors=True)
    for number, path in enumerate(source.newest_first()):
        size = path.stat().st_size
        if not size or max_bytes <= 0:
            continue
        _make_parent(copy := target.path.with_suffix(f".{number}" if number else ""))
        if size > max_bytes or not _link(path, copy):
            with path.open("rb") as original, copy.open("wb") as file:
                if size > max_bytes:
                    original.seek(size - max_bytes - 1)
                    original.readline()
                shutil.copyfileobj(original, file)
        max_bytes -= size


def _link(source: Path, target: Path) -> bool:
    try:
        os.link(source, target)
    except OSError:
        return False
    return True


def _make_parent(path: Path) -> None:
    for directory in reversed(path.parents[:4]):
        directory.mkdir(mode=0o700, exist_ok=True)


def _measure(directory: Path) -> StoredLog:
    with os.scandir(directory) as files:
        size = sum(file.stat().st_size for file in files)
    return StoredLog(directory.stat().st_mtime_ns, max(size, MIN_LOG_BYTES), directory, (directory / _CRASHED).exists())


def _names_in(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError, NotADirectoryError:
        return []
