"""What is asked of a task that is a process, answered as an engine answers it for a container."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import struct
import sys
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Protocol

import msgspec

from stackd.agent.executor import monitor
from stackd.agent.executor.exec import Running
from stackd.agent.executor.process.stats import Usage, memory_of_host, processes_of, usage_of
from stackd.api.agent.messages import LogLine
from stackd.api.agent.task_request import HEAD, AnswerHead, TaskRequest
from stackd.base.errors import TaskFault
from stackd.base.time import Instant

_SCRIPT = str(Path(monitor.__file__).with_name("archive.py"))
_CHUNK = 64 * 1024
_SECOND = 1.0
"""Between two looks at what a task uses, as with Docker."""

_STREAMS = {"stdout": 1, "stderr": 2}
_JSON = {"Content-Type": "application/json"}
_RAW = {"Content-Type": "application/vnd.docker.raw-stream"}

Pieces = AsyncGenerator[tuple[str, bytes], None]


class Logs(Protocol):
    def __call__(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]: ...


@dataclass(frozen=True, slots=True)
class Subject:
    """The task. `root` is its home folder if it has no file tree of its own, `ended` waits for its exit code."""

    pid: int
    id: str
    name: str
    root: str
    user: str
    terminal: bool
    memory_bytes: int
    logs: Logs
    ended: Callable[[], Awaitable[int]]


class Answer:
    """One that is made here; implements `Running`."""

    def __init__(self, pieces: Pieces) -> None:
        self._pieces = pieces

    def output(self) -> Pieces:
        return self._pieces

    async def write(self, data: bytes) -> None:
        """There is nobody who would take it."""

    async def resize(self, rows: int, columns: int) -> None:
        """There is no terminal."""

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        await self._pieces.aclose()


def answer_of(request: TaskRequest, task: Subject) -> Running:
    match request.step:
        case "archive":
            return Archive(request, task)
        case "attach":
            return Answer(_attach(request, task))
        case "stats":
            return Answer(_stats(request, task))
        case "top":
            return Answer(_top(request, task))
        case "kill":
            return Answer(_kill(request, task))
        case "wait":
            return Answer(_wait(task))
        case _:
            return Answer(_refused(501, "a task that is a process has no such thing"))


def _head(status: int = 200, headers: dict[str, str] = _JSON) -> tuple[str, bytes]:
    return HEAD, AnswerHead(status=status, headers=headers).encode()


def _body(value: object) -> tuple[str, bytes]:
    return "", msgspec.json.encode(value) + b"\n"


async def _refused(status: int, why: str) -> Pieces:
    yield _head(status)
    yield _body({"message": why})


async def _attach(request: TaskRequest, task: Subject) -> Pieces:
    """What it writes from now on, and with `logs` what it has written. Its input belongs to nobody."""
    yield _head(headers=_RAW)
    wanted = [stream for stream in _STREAMS if request.says(stream)]
    blocks = task.logs(follow=request.says("stream"), tail=-1 if request.says("logs") else 0, since=Instant(0))
    async for block in blocks:
        for line in block:
            if task.terminal:
                yield "", line.line + b"\r\n"
            elif line.stream in wanted:
                yield "", struct.pack(">BxxxI", _STREAMS[line.stream], len(line.line) + 1) + line.line + b"\n"


async def _kill(request: TaskRequest, task: Subject) -> Pieces:
    name = request.query.get("signal") or "SIGKILL"
    try:
        number = signal.Signals(int(name)) if name.isdigit() else signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"]
    except (KeyError, ValueError):
        async for piece in _refused(400, f"invalid signal: {name}"):
            yield piece
        return
    with contextlib.suppress(ProcessLookupError):
        os.kill(task.pid, number)
    yield _head(204, {})


async def _wait(task: Subject) -> Pieces:
    yield _head()  # at once: clients wait for it before they go on
    yield _body({"StatusCode": await task.ended()})


async def _top(request: TaskRequest, task: Subject) -> Pieces:
    """What `ps` says of it, with whatever options, as far as these show process ids."""
    options = (request.query.get("ps_args") or "-ef").split()
    try:
        process = await asyncio.create_subprocess_exec(
            "ps", *options, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE
        )
    except FileNotFoundError:
        raise TaskFault("agent.command.refused", "the node has no program `ps`") from None
    said, complaint = await process.communicate()
    titles, *rows = [line.split() for line in said.decode(errors="replace").splitlines()] or [[]]
    if process.returncode or "PID" not in titles:
        why = complaint.decode(errors="replace").strip().partition("\n")[0] or "its output has no column PID"
        async for piece in _refused(400, f"ps: {why}"):
            yield piece
        return
    column, own = titles.index("PID"), set(map(str, await asyncio.to_thread(processes_of, task.pid)))
    last = len(titles) - 1  # a command has spaces
    shown = [[*row[:last], " ".join(row[last:])] for row in rows if len(row) > column and row[column] in own]
    yield _head()
    yield _body({"Titles": titles, "Processes": shown})


async def _stats(request: TaskRequest, task: Subject) -> Pieces:
    """A look each second; or a single one, which is compared with one a second before unless it is to be `one-shot`."""
    yield _head()
    follows, before = request.says("stream", usual=True), None
    if not follows and not request.says("one-shot"):
        before = await asyncio.to_thread(usage_of, task.pid)
        await asyncio.sleep(_SECOND)
    limit = task.memory_bytes or memory_of_host()
    while True:
        now = await asyncio.to_thread(usage_of, task.pid)
        if not now.threads:
            return  # it has ended
        yield _body(stats_body(task, limit, now, before))
        if not follows:
            return
        before = now
        await asyncio.sleep(_SECOND)


def stats_body(task: Subject, limit: int, now: Usage, before: Usage | None) -> dict[str, Any]:
    """As the engine has it, as far as clients read it."""
    moves = [("read", now.read_bytes), ("write", now.written_bytes)]
    return {
        "read": datetime.fromtimestamp(time.time(), UTC).isoformat().replace("+00:00", "Z"),
        "id": task.id,
        "name": f"/{task.name}",
        "pids_stats": {"current": now.threads},
        "cpu_stats": _processor(now),
        "precpu_stats": _processor(before) if before is not None else {"cpu_usage": {"total_usage": 0}},
        "memory_stats": {"usage": now.memory_bytes, "limit": limit, "stats": {}},
        "blkio_stats": {
            "io_service_bytes_recursive": [{"major": 0, "minor": 0, "op": op, "value": size} for op, size in moves]
        },
        "networks": now.networks,
    }


def _processor(usage: Usage) -> dict[str, Any]:
    total = usage.user_ns + usage.system_ns
    times = {"total_usage": total, "usage_in_kernelmode": usage.system_ns, "usage_in_usermode": usage.user_ns}
    return {"cpu_usage": times, "system_cpu_usage": usage.host_ns, "online_cpus": os.cpu_count() or 1}


class Archive:
    """Files into a task, or out of it: the daemon's side of `monitor.archive`; implements `Running`."""

    def __init__(self, request: TaskRequest, task: Subject) -> None:
        replaces = () if request.says("noOverwriteDirNonDir") else ("replace",)
        owner = ("as", task.user) if request.says("copyUIDGID") else ()
        path = request.query.get("path") or "/"
        self._words = (str(task.pid), task.root, request.method, path, *replaces, *owner)
        self._process: asyncio.subprocess.Process | None = None
        self._started = asyncio.Event()
        self._is_ended = False

    async def output(self) -> Pieces:
        pipe = asyncio.subprocess.PIPE
        command = (sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT, *self._words)
        self._process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, limit=_CHUNK)
        self._started.set()
        assert self._process.stdout is not None
        head = await self._process.stdout.readline()
        if head:
            yield HEAD, head
        while data := await self._process.stdout.read(_CHUNK):
            yield "", data
        if await self._process.wait() or not head:
            raise TaskFault("agent.command.refused", "the files could not be read to their end")
        self._is_ended = True

    async def write(self, data: bytes) -> None:
        await self._started.wait()
        assert self._process is not None
        assert self._process.stdin is not None
        with contextlib.suppress(OSError):  # it has refused, and says why
            if data:
                self._process.stdin.write(data)
                await self._process.stdin.drain()
            else:
                self._process.stdin.close()

    async def resize(self, rows: int, columns: int) -> None:
        """There is no terminal."""

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        if self._process is None:
            return
        if self._process.returncode is None and not self._is_ended:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()
        await self._process.wait()
