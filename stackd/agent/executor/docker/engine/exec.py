"""Commands in containers: the engine runs them, and hands the connection over to us. Its frames are those of its logs.

docker-py reads ahead on a connection that it gives away, and the first words of a quick command would be lost. So this speaks
to the engine itself.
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

from stackd.agent.executor.docker.engine.client import engine_away
from stackd.agent.executor.exec import STDERR, STDOUT, Command, CommandFailed
from stackd.base.errors import TaskFault
from stackd.http.client import UPGRADE, fetch, read_head, send_request

CHUNK = 64 * 1024
_HEADER_BYTES = 8
_ANSWER_SECONDS = 30.0
_STREAMS = {1: STDOUT, 2: STDERR}
_FAILED = 126
_KILLED = 137
_FIRST_PAUSE_SECONDS, _LAST_PAUSE_SECONDS = 0.02, 1.0
_OK = range(200, 300)


class EngineCommand:
    """A command that runs; implements `Running`."""

    def __init__(self, engine: str, number: str, command: Command) -> None:
        self._engine = engine
        self._number = number
        self._command = command
        self._reader: asyncio.StreamReader
        self._writer: asyncio.StreamWriter
        self._is_over = False

    @classmethod
    async def begin(cls, engine: str, container_id: str, command: Command) -> EngineCommand:
        """Run it in a container of the engine at this address. Raises TaskFault, CommandFailed."""
        body = {
            **dict.fromkeys(("AttachStdin", "AttachStdout", "AttachStderr"), not command.detached),
            "Tty": command.terminal,
            "Cmd": command.argv,
            "Env": (*(("TERM=xterm",) if command.terminal else ()), *command.env),
            "User": command.user,
            "WorkingDir": command.working_dir,
        }
        made = await _ask(engine, "POST", f"/containers/{container_id}/exec", body)
        running = (DetachedCommand if command.detached else cls)(engine, made["Id"], command)
        await running._start()
        return running

    async def _start(self) -> None:
        body = json.dumps({"Detach": False, "Tty": self._command.terminal}).encode()
        try:
            self._reader, self._writer = await send_request(self._engine, "POST", f"/exec/{self._number}/start", body, UPGRADE)
            with contextlib.ExitStack() as on_failure:
                on_failure.callback(self._writer.close)
                status, _ = await read_head(self._reader)
                if status not in (101, 200):
                    async with asyncio.timeout(_ANSWER_SECONDS):
                        said = _message(await self._reader.read(CHUNK))
                    raise CommandFailed(said or f"the engine refused: {status}", _FAILED)
                on_failure.pop_all()
        except OSError as error:
            raise engine_away(error) from error
        if self._command.rows and self._command.columns:
            await self.resize(self._command.rows, self._command.columns)

    async def output(self) -> AsyncGenerator[tuple[str, bytes], None]:
        try:
            while True:
                if self._command.terminal:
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
        except (OSError, EOFError):
            return  # its exit code tells whether it was the end

    async def write(self, data: bytes) -> None:
        with contextlib.suppress(OSError):
            if data:
                self._writer.write(data)
                await self._writer.drain()
            elif not self._command.terminal:  # a terminal has no end: what is typed says so
                self._writer.write_eof()

    async def resize(self, rows: int, columns: int) -> None:
        if self._command.terminal:
            with contextlib.suppress(TaskFault):  # it has just ended
                await _ask(self._engine, "POST", f"/exec/{self._number}/resize?h={rows}&w={columns}")

    async def ended(self) -> int:
        """Asked for again until the engine knows it: a moment after the output has ended, or a long time. With a container it
        forgets the commands in it, whose end that is."""
        pause, place = _FIRST_PAUSE_SECONDS, f"/exec/{self._number}/json"
        try:
            while (told := await _ask(self._engine, "GET", place))["Running"]:
                await asyncio.sleep(pause)
                pause = min(pause * 1.2, _LAST_PAUSE_SECONDS)
        except TaskFault as fault:
            if fault.code != "agent.command.refused":
                raise
            told = {"ExitCode": _KILLED}
        self._is_over = True
        return _KILLED if told["ExitCode"] is None else int(told["ExitCode"])

    async def close(self) -> None:
        """The engine has no call that ends a command, so we do if it runs on this host."""
        self._writer.close()
        if self._is_over:
            return
        with contextlib.suppress(TaskFault, OSError, ValueError):
            told = await _ask(self._engine, "GET", f"/exec/{self._number}/json")
            pid = int(told["Pid"])
            if told["Running"] and pid and told["ContainerID"] in Path(f"/proc/{pid}/cgroup").read_text():
                os.kill(pid, signal.SIGHUP if self._command.terminal else signal.SIGKILL)


class DetachedCommand(EngineCommand):
    """One that nobody listens to: the engine has it."""

    async def _start(self) -> None:
        try:
            await _ask(self._engine, "POST", f"/exec/{self._number}/start", {"Detach": True, "Tty": self._command.terminal})
        except TaskFault as fault:
            raise CommandFailed(fault.message, _FAILED) from fault

    async def output(self) -> AsyncGenerator[tuple[str, bytes], None]:
        return
        yield

    async def write(self, data: bytes) -> None:
        """It has no input."""

    async def close(self) -> None:
        """It goes on."""


async def _ask(engine: str, method: str, target: str, told: object = None) -> Any:
    """What the engine answers, None for nothing. Raises TaskFault."""
    body = b"" if told is None else json.dumps(told).encode()
    try:
        status, content = await fetch(engine, method, target, body, timeout_seconds=_ANSWER_SECONDS)
        if status not in _OK:
            raise TaskFault("agent.command.refused", _message(content) or "the engine refused")
        return json.loads(content) if content.strip() else None
    except (OSError, ValueError) as error:
        raise engine_away(error) from error


def _message(content: bytes) -> str:
    """The engine's own words."""
    begin, end = content.find(b"{"), content.rfind(b"}") + 1  # perhaps in a chunk
    try:
        return str(json.loads(content[begin:end])["message"])
    except (ValueError, KeyError):
        return content.decode(errors="replace").strip()
