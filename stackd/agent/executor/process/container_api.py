"""Emulates Docker's container API (archive, attach, stats, top, kill, wait) for tasks that run without Docker."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Protocol

import msgspec

from stackd.agent.executor.exec import ExecSession
from stackd.agent.executor.local_responses import ArchiveTransfer, LocalResponse, ResponseChunks
from stackd.agent.executor.proc_stats import ResourceUsage, memory_of_host, processes_of, usage_of
from stackd.agent.executor.process.top import UnusableOptions, list_processes
from stackd.api.agent.logs import LogLine
from stackd.api.agent.task_request import HEAD, TaskRequest, TaskResponseHead
from stackd.base.time import Instant

_STATS_INTERVAL_SECONDS = 1.0
"""Interval between two stats samples, as in Docker."""

_STREAMS = {"stdout": 1, "stderr": 2}
_JSON = {"Content-Type": "application/json"}
_RAW = {"Content-Type": "application/vnd.docker.raw-stream"}


class Logs(Protocol):
    def __call__(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]: ...


@dataclass(frozen=True, slots=True)
class TargetTask:
    """The task, run without Docker, that an emulated Docker API request refers to. `root` is its home directory if it has no
    root filesystem; `ended` awaits its exit code.
    """

    pid: int
    id: str
    name: str
    root: str
    user: str
    terminal: bool
    memory_bytes: int
    logs: Logs
    ended: Callable[[], Awaitable[int]]


def handle_request(request: TaskRequest, task: TargetTask) -> ExecSession:
    match request.step:
        case "archive":
            return ArchiveTransfer(_archive_arguments(request, task))
        case "attach":
            return LocalResponse(_attach(request, task))
        case "stats":
            return LocalResponse(_stats(request, task))
        case "top":
            return LocalResponse(_top(request, task))
        case "kill":
            return LocalResponse(_kill(request, task))
        case "wait":
            return LocalResponse(_wait(task))
        case _:
            return LocalResponse(_error_response(501, "this operation is not supported for process tasks"))


def _head(status: int = 200, headers: dict[str, str] = _JSON) -> tuple[str, bytes]:
    return HEAD, TaskResponseHead(status=status, headers=headers).encode()


def _body(value: object) -> tuple[str, bytes]:
    return "", msgspec.json.encode(value) + b"\n"


async def _error_response(status: int, why: str) -> ResponseChunks:
    yield _head(status)
    yield _body({"message": why})


async def _attach(request: TaskRequest, task: TargetTask) -> ResponseChunks:
    """Stream the task's new output, preceded by earlier output if `logs` is set. Stdin is not attached."""
    yield _head(headers=_RAW)
    wanted = [stream for stream in _STREAMS if request.says(stream)]
    blocks = task.logs(follow=request.says("stream"), tail=-1 if request.says("logs") else 0, since=Instant(0))
    async for block in blocks:
        for line in block:
            if task.terminal:
                yield "", line.line + b"\r\n"
            elif line.stream in wanted:
                yield "", struct.pack(">BxxxI", _STREAMS[line.stream], len(line.line) + 1) + line.line + b"\n"


async def _kill(request: TaskRequest, task: TargetTask) -> ResponseChunks:
    name = request.query.get("signal") or "SIGKILL"
    try:
        number = signal.Signals(int(name)) if name.isdigit() else signal.Signals[f"SIG{name.upper().removeprefix('SIG')}"]
    except KeyError, ValueError:
        async for piece in _error_response(400, f"invalid signal: {name}"):
            yield piece
        return
    with contextlib.suppress(ProcessLookupError):
        os.kill(task.pid, number)
    yield _head(204, {})


async def _wait(task: TargetTask) -> ResponseChunks:
    yield _head()  # send the headers first, because clients wait for them
    yield _body({"StatusCode": await task.ended()})


async def _top(request: TaskRequest, task: TargetTask) -> ResponseChunks:
    """Run `ps` with the requested options and return the rows of the task's processes. The output needs a PID column."""
    options = (request.query.get("ps_args") or "-ef").split()
    pids = await asyncio.to_thread(processes_of, task.pid)
    try:
        table = await list_processes(pids, options)
    except UnusableOptions as error:
        async for piece in _error_response(400, f"ps: {error}"):
            yield piece
        return
    yield _head()
    yield _body({"Titles": table.titles, "Processes": table.rows})


async def _stats(request: TaskRequest, task: TargetTask) -> ResponseChunks:
    """Stream a stats sample every second, or send a single sample.

    A single sample includes the CPU usage of one second earlier, unless `one-shot` is set.
    """
    yield _head()
    follows, before = request.says("stream", usual=True), None
    if not follows and not request.says("one-shot"):
        before = await asyncio.to_thread(usage_of, task.pid)
        await asyncio.sleep(_STATS_INTERVAL_SECONDS)
    limit = task.memory_bytes or memory_of_host()
    while True:
        now = await asyncio.to_thread(usage_of, task.pid)
        if not now.threads:
            return  # the task has exited
        yield _body(stats_body(task, limit, now, before))
        if not follows:
            return
        before = now
        await asyncio.sleep(_STATS_INTERVAL_SECONDS)


def stats_body(task: TargetTask, limit: int, now: ResourceUsage, before: ResourceUsage | None) -> dict[str, Any]:
    """Return a stats sample in the Docker Engine's format, with the fields that clients use."""
    moves = [("read", now.read_bytes), ("write", now.written_bytes)]
    return {
        "read": datetime.fromtimestamp(time.time(), UTC).isoformat().replace("+00:00", "Z"),
        "id": task.id,
        "name": f"/{task.name}",
        "pids_stats": {"current": now.threads},
        "cpu_stats": _cpu_stats(now),
        "precpu_stats": _cpu_stats(before) if before is not None else {"cpu_usage": {"total_usage": 0}},
        "memory_stats": {"usage": now.memory_bytes, "limit": limit, "stats": {}},
        "blkio_stats": {
            "io_service_bytes_recursive": [{"major": 0, "minor": 0, "op": op, "value": size} for op, size in moves]
        },
        "networks": now.networks,
    }


def _cpu_stats(usage: ResourceUsage) -> dict[str, Any]:
    total = usage.user_ns + usage.system_ns
    times = {"total_usage": total, "usage_in_kernelmode": usage.system_ns, "usage_in_usermode": usage.user_ns}
    return {"cpu_usage": times, "system_cpu_usage": usage.host_ns, "online_cpus": os.cpu_count() or 1}


def _archive_arguments(request: TaskRequest, task: TargetTask) -> tuple[str, ...]:
    replaces = () if request.says("noOverwriteDirNonDir") else ("replace",)
    owner = ("as", task.user) if request.says("copyUIDGID") else ()
    path = request.query.get("path") or "/"
    return (str(task.pid), task.root, request.method, path, *replaces, *owner)
