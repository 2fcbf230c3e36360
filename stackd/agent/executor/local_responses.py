"""Responses in the form of Docker's container API that the daemon generates itself."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import AsyncGenerator
from pathlib import Path

from stackd.agent.executor import monitor
from stackd.api.agent.task_request import HEAD
from stackd.base.errors import TaskFault
from stackd.util.subprocesses import reap

_SCRIPT = str(Path(monitor.__file__).with_name("archive.py"))
_CHUNK = 64 * 1024

ResponseChunks = AsyncGenerator[tuple[str, bytes]]


class LocalResponse:
    """A streamed Docker API response that the daemon generates itself, for a task run without Docker. Implements
    `ExecSession`.
    """

    def __init__(self, pieces: ResponseChunks) -> None:
        self._pieces = pieces

    def output(self) -> ResponseChunks:
        return self._pieces

    async def write(self, data: bytes) -> None:
        """Discard the input, because these requests have no body."""

    async def resize(self, rows: int, columns: int) -> None:
        """Do nothing, because the response has no terminal."""

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        await self._pieces.aclose()


class ArchiveTransfer:
    """A `docker cp`-style copy of files into or out of a task, carried out by a helper process that enters the task's
    filesystem. `arguments` are those of `monitor.archive`. Implements `ExecSession`.
    """

    def __init__(self, arguments: tuple[str, ...]) -> None:
        self._args = arguments
        self._process: asyncio.subprocess.Process | None = None
        self._started = asyncio.Event()
        self._is_ended = False

    async def output(self) -> ResponseChunks:
        pipe = asyncio.subprocess.PIPE
        command = (sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT, *self._args)
        self._process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, limit=_CHUNK)
        self._started.set()
        assert self._process.stdout is not None
        head = await self._process.stdout.readline()
        if head:
            yield HEAD, head
        while data := await self._process.stdout.read(_CHUNK):
            yield "", data
        if await self._process.wait() or not head:
            raise TaskFault("agent.command.refused", "failed to copy files: the archive helper exited before it finished")
        self._is_ended = True

    async def write(self, data: bytes) -> None:
        await self._started.wait()
        assert self._process is not None
        assert self._process.stdin is not None
        with contextlib.suppress(OSError):  # the helper rejected the request and reports the reason
            if data:
                self._process.stdin.write(data)
                await self._process.stdin.drain()
            else:
                self._process.stdin.close()

    async def resize(self, rows: int, columns: int) -> None:
        """Do nothing, because a file copy has no terminal."""

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        if self._process is None:
            return
        if self._process.returncode is None and not self._is_ended:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()
        await reap(self._process)
