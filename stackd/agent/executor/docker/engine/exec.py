"""`docker exec` for tasks, over a hijacked connection to the Docker Engine. Output is framed like container logs.

This module doesn't use docker-py, which reads ahead on a hijacked connection and would lose the first output of a fast command.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

from stackd.agent.executor.docker.engine.client import engine_unavailable
from stackd.agent.executor.exec import STDERR, STDOUT, CommandFailed, ExecCommand
from stackd.base.errors import TaskFault
from stackd.http.client import UPGRADE, fetch, read_head, send_request

CHUNK = 64 * 1024
_HEADER_BYTES = 8
_TIMEOUT_SECONDS = 30.0
_STREAMS = {1: STDOUT, 2: STDERR}
_FAILED = 126
_KILLED = 137
_FIRST_PAUSE_SECONDS, _LAST_PAUSE_SECONDS = 0.02, 1.0
_OK = range(200, 300)


class HijackedStreams:
    """The standard streams of a program in a container, on a hijacked connection to the Docker Engine at `engine`."""

    def __init__(self, engine: str, *, terminal: bool) -> None:
        self._engine = engine
        self._terminal = terminal
        self._reader: asyncio.StreamReader
        self._writer: asyncio.StreamWriter

    async def _hijack(self, target: str, body: bytes) -> None:
        """Send the HTTP request that upgrades (hijacks) a connection to Docker, so that it carries the program's standard
        streams. Raises TaskFault or CommandFailed.
        """
        try:
            self._reader, self._writer = await send_request(self._engine, "POST", target, body, UPGRADE)
            with contextlib.ExitStack() as on_failure:
                on_failure.callback(self._writer.close)
                status, _ = await read_head(self._reader)
                if status not in (101, 200):
                    async with asyncio.timeout(_TIMEOUT_SECONDS):
                        message = _message(await self._reader.read(CHUNK))
                    raise CommandFailed(message or f"Docker rejected the request with HTTP status {status}", _FAILED)
                on_failure.pop_all()
        except OSError as error:
            raise engine_unavailable(error) from error

    async def output(self) -> AsyncGenerator[tuple[str, bytes]]:
        try:
            while True:
                if self._terminal:
                    if not (data := await self._reader.read(CHUNK)):
                        return
                    yield STDOUT, data
                    continue
                head = await self._reader.readexactly(_HEADER_BYTES)
                left = int.from_bytes(head[4:], "big")
                while left:
                    data = await self._reader.read(min(left, CHUNK))
                    if not data:
                        return
                    left -= len(data)
                    yield _STREAMS.get(head[0], STDERR), data
        except OSError, EOFError:
            return  # the exit code shows whether the command really finished

    async def write(self, data: bytes) -> None:
        with contextlib.suppress(OSError):
            if data:
                self._writer.write(data)
                await self._writer.drain()
            elif not self._terminal:  # a terminal can't be half-closed; the user types Ctrl-D instead
                self._writer.write_eof()


class DockerExec(HijackedStreams):
    """A running `docker exec` command. Implements `ExecSession`."""

    def __init__(self, engine: str, exec_id: str, command: ExecCommand) -> None:
        super().__init__(engine, terminal=command.terminal)
        self._exec_id = exec_id
        self._command = command
        self._has_exited = False

    @classmethod
    async def begin(cls, engine: str, container_id: str, command: ExecCommand) -> DockerExec:
        """Start a command in a container of the Docker Engine at the address `engine`. Raises TaskFault or CommandFailed."""
        body = {
            **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr"), not command.detached),
            "Tty": command.terminal,
            "Cmd": command.argv,
            "Env": (*(("TERM=xterm",) if command.terminal else ()), *command.env),
            "User": command.user,
            "WorkingDir": command.working_dir,
        }
        created = await request_json(engine, "POST", f"/containers/{container_id}/exec", body)
        running = (DetachedDockerExec if command.detached else cls)(engine, created["Id"], command)
        await running._start()
        return running

    async def _start(self) -> None:
        body = json.dumps({"Detach": False, "Tty": self._command.terminal}).encode()
        await self._hijack(f"/exec/{self._exec_id}/start", body)
        if self._command.rows and self._command.columns:
            await self.resize(self._command.rows, self._command.columns)

    async def resize(self, rows: int, columns: int) -> None:
        if self._command.terminal:
            with contextlib.suppress(TaskFault):  # the command has just exited
                await request_json(self._engine, "POST", f"/exec/{self._exec_id}/resize?h={rows}&w={columns}")

    async def ended(self) -> int:
        """Poll Docker until the command has exited, and return its exit code.

        That may be long after its output has closed. If the container was removed, Docker has forgotten the command, which
        counts as killed.
        """
        pause, path = _FIRST_PAUSE_SECONDS, f"/exec/{self._exec_id}/json"
        try:
            while (data := await request_json(self._engine, "GET", path))["Running"]:
                await asyncio.sleep(pause)
                pause = min(pause * 1.2, _LAST_PAUSE_SECONDS)
        except TaskFault as fault:
            if fault.code != "agent.command.refused":
                raise
            data = {"ExitCode": _KILLED}
        self._has_exited = True
        return _KILLED if data["ExitCode"] is None else int(data["ExitCode"])

    async def close(self) -> None:
        """Close the connection, and kill the command if it runs on this host. Docker has no API to stop an exec."""
        self._writer.close()
        if self._has_exited:
            return
        with contextlib.suppress(TaskFault, OSError, ValueError):
            data = await request_json(self._engine, "GET", f"/exec/{self._exec_id}/json")
            pid = int(data["Pid"])
            if data["Running"] and pid and data["ContainerID"] in Path(f"/proc/{pid}/cgroup").read_text():
                os.kill(pid, signal.SIGHUP if self._command.terminal else signal.SIGKILL)


class DetachedDockerExec(DockerExec):
    """A detached `docker exec` command, which has no input or output."""

    async def _start(self) -> None:
        try:
            await request_json(
                self._engine, "POST", f"/exec/{self._exec_id}/start", {"Detach": True, "Tty": self._command.terminal}
            )
        except TaskFault as fault:
            raise CommandFailed(fault.message, _FAILED) from fault

    async def output(self) -> AsyncGenerator[tuple[str, bytes]]:
        return
        yield

    async def write(self, data: bytes) -> None:
        """Discard the data, because a detached command has no stdin."""

    async def close(self) -> None:
        """Do nothing: a detached command keeps running."""


async def request_json(engine: str, method: str, target: str, data: object = None) -> Any:
    """Send a Docker API request, and return the decoded JSON response, or None if it is empty. Raises TaskFault."""
    body = b"" if data is None else json.dumps(data).encode()
    try:
        status, content = await fetch(engine, method, target, body, timeout_seconds=_TIMEOUT_SECONDS)
        if status not in _OK:
            raise TaskFault("agent.command.refused", _message(content) or "Docker rejected the request")
        return json.loads(content) if content.strip() else None
    except (OSError, ValueError) as error:
        raise engine_unavailable(error) from error


def _message(content: bytes) -> str:
    """Extract the error message from a Docker API response body."""
    begin, end = content.find(b"{"), content.rfind(b"}") + 1  # the body may be chunked
    try:
        return str(json.loads(content[begin:end])["message"])
    except ValueError, KeyError:
        return content.decode(errors="replace").strip()
