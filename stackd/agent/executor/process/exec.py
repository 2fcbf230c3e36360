"""Runs `stackd exec` commands in tasks that don't use Docker, through a helper process (`monitor.exec`) that enters the task's
namespaces.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import marshal
import os
import socket
import struct
import sys
import termios
from collections.abc import AsyncGenerator
from dataclasses import asdict
from pathlib import Path

from stackd.agent.executor import monitor
from stackd.agent.executor.exec import STDERR, STDOUT, CommandFailed
from stackd.agent.executor.monitor.plan import MonitorPlan

_SCRIPT = str(Path(monitor.__file__).with_name("exec.py"))
_GROUPS = Path("/sys/fs/cgroup")
_MESSAGE_BYTES = 4096
_CHUNK = 64 * 1024
_END_SECONDS = 5.0
_PIPE_MAX_BYTES = 1 << 20

LINGER_SECONDS = 2.0
"""Time for which background processes may still write after their command has exited, as on Docker."""


class ProcessExecSession:
    """A command that `stackd exec` is running inside a task that doesn't use Docker. Implements `ExecSession`."""

    def __init__(self, process: asyncio.subprocess.Process, control: socket.socket) -> None:
        self._process = process
        self._control = control
        self._outputs: list[tuple[str, asyncio.StreamReader, asyncio.BaseTransport]] = []
        self._input: asyncio.StreamWriter | None = None
        self._terminal = -1
        self._exit_code: int | None = None

    @classmethod
    async def begin(cls, pid: int, plan: MonitorPlan, rows: int, columns: int) -> ProcessExecSession:
        """Start the command described by `plan` in the namespaces of process `pid`. Raises CommandFailed."""
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.setblocking(False)
        pipes = [] if plan.terminal or plan.detached else [os.pipe(), os.pipe(), os.pipe()]
        ends = [pipes[0][0], pipes[1][1], pipes[2][1]] if pipes else []
        if plan.detached and not plan.terminal:
            ends = [os.open(os.devnull, os.O_RDWR) for _ in range(3)]
        mine = [pipes[1][0], pipes[2][0], pipes[0][1]] if pipes else []
        session: ProcessExecSession | None = None
        try:  # the caller may be cancelled at any point, and no descriptor or process may leak
            session = cls(await _spawn_helper(pid, (theirs.fileno(), *ends)), ours)
            for end in (theirs.detach(), *ends):
                os.close(end)
            ends = []
            if mine:
                session._outputs.append((STDOUT, *await _reader(mine.pop(0))))
                session._outputs.append((STDERR, *await _reader(mine.pop(0))))
                session._input = await _writer(mine.pop(0))
            await session._send_plan(marshal.dumps(asdict(plan)))
            await session._start(rows, columns)
        except BaseException:
            for end in (*ends, *mine):
                os.close(end)
            theirs.close()
            ours.close()
            if session is not None:
                await session.close()
            raise
        return session

    async def _send_plan(self, plan: bytes) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(plan)
        with contextlib.suppress(ConnectionError):  # the helper reports the reason on the control socket
            await self._process.stdin.drain()
        self._process.stdin.close()

    async def _start(self, rows: int, columns: int) -> None:
        message, descriptors = await self._receive_message()
        keyword, _, rest = message.partition(" ")
        if keyword != "running":
            code, _, text = rest.partition(" ")
            raise CommandFailed(text or "the command could not be started", int(code or 126))
        if descriptors:
            self._terminal = descriptors[0]
            if rows and columns:
                await self.resize(rows, columns)
            self._outputs = [(STDOUT, *await _reader(os.dup(self._terminal)))]
            self._input = await _writer(os.dup(self._terminal))

    async def _receive_message(self) -> tuple[str, list[int]]:
        """Return the next control message from the exec helper process ("" at EOF), and any file descriptors passed with it."""
        loop, arrived = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._control, arrived.set)
        try:
            await arrived.wait()
        finally:
            loop.remove_reader(self._control)
        data, descriptors, _, _ = socket.recv_fds(self._control, _MESSAGE_BYTES, 1, socket.MSG_CMSG_CLOEXEC)
        return data.decode(errors="replace"), list(descriptors)

    async def output(self) -> AsyncGenerator[tuple[str, bytes]]:
        queue: asyncio.Queue[tuple[str, bytes]] = asyncio.Queue(1)

        async def read(stream: str, source: asyncio.StreamReader) -> None:
            data = b"-"
            while data:
                data = await source.read(_CHUNK)
                await queue.put((stream, data))

        reading = [asyncio.create_task(read(stream, source), name="output") for stream, source, _ in self._outputs]
        watching = asyncio.create_task(self._end_output_after_exit(), name="exit")
        try:
            left = len(reading)
            while left:
                stream, data = await queue.get()
                if data:
                    yield stream, data
                else:
                    left -= 1
        finally:
            for task in (*reading, watching):
                task.cancel()
            await asyncio.wait([watching])  # the control socket can have only one reader

    async def _end_output_after_exit(self) -> None:
        """Close the streams that background processes keep open, after reading what a slow client hasn't received yet."""
        await self.ended()
        await asyncio.sleep(LINGER_SECONDS)
        for _, reader, transport in self._outputs:
            left, pipe = _PIPE_MAX_BYTES, transport.get_extra_info("pipe")
            with contextlib.suppress(OSError):
                while not transport.is_closing() and (data := os.read(pipe.fileno(), left)):
                    reader.feed_data(data)
                    left -= len(data)
            transport.close()

    async def write(self, data: bytes) -> None:
        if self._input is None:
            return
        if not data:
            if self._terminal < 0:  # a terminal cannot be half-closed; the user sends EOF by typing it
                self._input.close()
                self._input = None
            return
        with contextlib.suppress(OSError):
            self._input.write(data)
            await self._input.drain()

    async def resize(self, rows: int, columns: int) -> None:
        if self._terminal >= 0:
            fcntl.ioctl(self._terminal, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    async def ended(self) -> int:
        if self._exit_code is None:
            keyword, _, code = (await self._receive_message())[0].partition(" ")
            self._exit_code = int(code) if keyword == "exited" else 137
        return self._exit_code

    async def close(self) -> None:
        """End the exec'd command and close its streams. Closing the control socket makes the helper process terminate the
        command; closing stdin ends a helper that has no command yet.
        """
        self._control.close()
        if self._process.stdin is not None:
            self._process.stdin.close()
        if self._input is not None and not self._input.transport.is_closing():
            self._input.transport.abort()
        for _, _, transport in self._outputs:
            transport.close()
        if self._terminal >= 0:
            os.close(self._terminal)
            self._terminal = -1
        try:
            async with asyncio.timeout(_END_SECONDS):
                await self._process.wait()
        except TimeoutError:
            self._process.kill()


async def _spawn_helper(pid: int, given: tuple[int, ...]) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        *(sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT, str(pid), *map(str, given)),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.DEVNULL,
        pass_fds=given,
        start_new_session=True,
    )


class _EofOnErrorProtocol(asyncio.StreamReaderProtocol):
    """Stream protocol that treats a read error as EOF. A closed pty fails with EIO, which would discard buffered output."""

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(None)


async def _reader(descriptor: int) -> tuple[asyncio.StreamReader, asyncio.BaseTransport]:
    reader = asyncio.StreamReader(limit=_CHUNK)
    loop = asyncio.get_running_loop()
    transport, _ = await loop.connect_read_pipe(lambda: _EofOnErrorProtocol(reader), os.fdopen(descriptor, "rb", buffering=0))
    return reader, transport


async def _writer(descriptor: int) -> asyncio.StreamWriter:
    loop = asyncio.get_running_loop()
    transport, protocol = await loop.connect_write_pipe(
        asyncio.streams.FlowControlMixin, os.fdopen(descriptor, "wb", buffering=0)
    )
    return asyncio.StreamWriter(transport, protocol, None, loop)


def environment_of(pid: int) -> tuple[str, ...]:
    """Return the initial environment of a process. Raises OSError if the process has exited."""
    entries = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    return tuple(os.fsdecode(entry) for entry in entries if entry)


def cgroup_procs_files(pid: int) -> tuple[str, ...]:
    """Return the writable `cgroup.procs` files of the cgroups that a process is in. Raises OSError if the process has
    exited.
    """
    found = []
    for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        file = _GROUPS / controllers / path.strip("/") / "cgroup.procs"
        if os.access(file, os.W_OK):
            found.append(str(file))
    return tuple(found)
