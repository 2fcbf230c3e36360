"""Copies files from an ended container's writable layer into a task that is prepared, but hasn't started.

The executor unpacks them inside the task, so they reach its volumes too, and no link can lead out of it.
"""

from __future__ import annotations

import asyncio
import io
import os
import posixpath
import shutil
import stat
from collections.abc import Sequence
from contextlib import aclosing, suppress
from pathlib import Path
from typing import Any

from stackd.agent.executor.base import Controller
from stackd.agent.executor.exec import ExecSession
from stackd.agent.executor.monitor.archive import has_no_content
from stackd.agent.executor.storage import measure_directory
from stackd.agent.layers import rules
from stackd.api.agent.task_request import HEAD, TaskRequest, read_head
from stackd.content.tar_copy import pack
from stackd.engine.state.values.disks import NEARLY_FULL_PERCENT, ConsumerKind
from stackd.util.threads import run_detached

SMALL_COPY_BYTES = 16 << 20
"""A copy that is tried on any disk, because it changes little."""

_SIDE_FILES = ("-journal", "-wal", ".wal")


def database_files(folder: Path, *, is_recursive: bool) -> list[Path]:
    """Return the databases in a folder of an ended container, each with its journal. It blocks, and raises OSError."""
    found = []
    for parent, _, names in os.walk(folder):
        for name in sorted(names):
            path = Path(parent, name)
            if not stat.S_ISREG(path.lstat().st_mode):
                continue
            with path.open("rb") as file:
                if rules.is_database(name, file.read(rules.HEADER_BYTES)):
                    found += [path, *(Path(parent, name + suffix) for suffix in _SIDE_FILES if name + suffix in names)]
        if not is_recursive:
            break
    return found


def check_room(paths: Sequence[Path]) -> None:
    """Raise OSError if a second copy would fill their disk so far that the node deletes the first. It blocks."""
    if not paths:
        return
    sizes = (measure_directory(ConsumerKind.SERVICE, path).size_bytes or path.stat().st_size for path in paths)
    size = sum(sizes)
    disk = shutil.disk_usage(paths[0])
    if size > SMALL_COPY_BYTES and 100 * (disk.used + size) >= NEARLY_FULL_PERCENT * (disk.used + disk.free):
        raise OSError(f"the disk has no room for another {size >> 20} MiB")


async def has_file(controller: Controller, path: str) -> bool:
    """Return True if a prepared task has a file. Raises TaskFault."""
    session = await controller.handle_request(TaskRequest("HEAD", "archive", {"path": path}))
    try:
        async with aclosing(session.output()) as chunks:
            _, head = await anext(chunks)
        return read_head(head).status != 404
    finally:
        await session.close()


async def copy_into(controller: Controller, source: Path, destination: str, *, writable: str) -> None:
    """Copy a file or a folder to a path of a task, at or below its folder `writable`. Raises TaskFault or OSError."""
    session = await controller.handle_request(TaskRequest("PUT", "archive", {"path": writable}))
    stream = _SessionWriter(session)

    def send() -> None:
        with stream:
            pack(str(source), posixpath.relpath(destination, writable), stream, omit=_is_left_out)  # type: ignore[arg-type]

    sending = run_detached(send, "copy layer")
    status = 0
    reason = b""
    try:
        async with aclosing(session.output()) as chunks:
            async for kind, data in chunks:
                if kind == HEAD:
                    status = read_head(data).status
                else:
                    reason += data
        if status != 200:
            raise OSError(reason.decode(errors="replace").strip())
        await asyncio.wrap_future(sending)  # a stream that ends early may pass for a whole archive
    finally:
        stream.is_abandoned = True
        await session.close()


def _is_left_out(path: str, found: os.stat_result) -> bool:
    """Return True for what the new task can't use. A stale PID file would keep its server from starting."""
    return has_no_content(path, found) or path.endswith(".pid") or stat.S_ISBLK(found.st_mode)


class _SessionWriter(io.RawIOBase):
    """The body of a request, as a file that another thread writes."""

    def __init__(self, session: ExecSession) -> None:
        self.is_abandoned = False
        self._session = session
        self._loop = asyncio.get_running_loop()

    def write(self, data: Any) -> int:
        if self.is_abandoned:
            raise BrokenPipeError("the task no longer takes the files")
        if data:
            self._send(bytes(data))
        return len(data)

    def close(self) -> None:
        if not (self.closed or self.is_abandoned):
            with suppress(OSError):
                self._send(b"")
        super().close()

    def _send(self, data: bytes) -> None:
        asyncio.run_coroutine_threadsafe(self._session.write(data), self._loop).result()
