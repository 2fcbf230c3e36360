"""Attaches a client to the standard streams of a one-off command that runs without Docker (see `monitor.client`)."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import socket
import struct
import termios
from collections.abc import AsyncGenerator
from pathlib import Path

from stackd.agent.executor.exec import STDERR, STDOUT
from stackd.agent.executor.monitor.client import LENGTH_BYTES
from stackd.base.errors import TaskFault
from stackd.net.control_socket import control_address

_ATTACHED = b"attached\n"
_CHUNK = 4096


class ProcessAttachment:
    """A client's connection to the stdin, stdout and stderr of a task's program.

    Implements `ExecSession`, but the exit code comes from the task's status instead.
    """

    def __init__(self, reader: asyncio.StreamReader, connection: asyncio.StreamWriter, console: socket.socket) -> None:
        self._reader = reader
        self._connection = connection
        self._console = console
        self._input: int | None = None
        """The descriptor for the task's input: None until the task starts, and -1 if there is none or it is closed."""

    @classmethod
    async def begin(cls, directory: Path, rows: int, columns: int) -> ProcessAttachment:
        """Attach to the prepared task with this state directory. Raises TaskFault."""
        loop = asyncio.get_running_loop()
        with contextlib.ExitStack() as on_failure:
            monitor = on_failure.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
            monitor.setblocking(False)
            try:
                with control_address(directory) as address:
                    await loop.sock_connect(monitor, address)
                await loop.sock_sendall(monitor, b"attach\n")
                descriptor = await _receive_descriptor(monitor, len(_ATTACHED))
                if descriptor < 0:
                    raise ConnectionRefusedError
                console = on_failure.enter_context(socket.socket(fileno=descriptor))
                console.send(_window_size(rows, columns))
            except OSError as error:
                raise TaskFault(
                    "agent.command.not_running", "cannot attach to the task: it is not waiting for a client"
                ) from error
            reader, connection = await asyncio.open_unix_connection(sock=monitor)
            on_failure.pop_all()
        return cls(reader, connection, console)

    async def output(self) -> AsyncGenerator[tuple[str, bytes]]:
        with contextlib.suppress(EOFError, OSError):
            while True:
                head = await self._reader.readexactly(1 + LENGTH_BYTES)
                data = await self._reader.readexactly(int.from_bytes(head[1:], "big"))
                yield STDERR if head[:1] == b"e" else STDOUT, data

    async def write(self, data: bytes) -> None:
        descriptor = await self._input_descriptor()
        if descriptor >= 0 and not data and not os.isatty(descriptor):  # the user of a terminal types Ctrl-D instead
            self._close_input()
        with contextlib.suppress(OSError):  # the task has closed its input
            while descriptor >= 0 and data:
                await _ready(descriptor, for_writing=True)
                with contextlib.suppress(BlockingIOError):
                    data = data[os.write(descriptor, data) :]

    async def resize(self, rows: int, columns: int) -> None:
        with contextlib.suppress(OSError, ValueError):  # the task has no terminal
            fcntl.ioctl(await self._input_descriptor(), termios.TIOCSWINSZ, _window_size(rows, columns))

    async def ended(self) -> int:
        return 0

    async def close(self) -> None:
        await asyncio.sleep(0)  # a cancelled write must first stop watching its descriptor
        self._connection.close()
        self._console.close()
        self._close_input()

    async def _input_descriptor(self) -> int:
        if self._input is None:
            self._input = await _receive_descriptor(self._console, _CHUNK)
            if self._input >= 0:
                os.set_blocking(self._input, False)
        return self._input

    def _close_input(self) -> None:
        if self._input is not None and self._input >= 0:
            os.close(self._input)
        self._input = -1


async def _receive_descriptor(source: socket.socket, size: int) -> int:
    """Receive one message, and return the descriptor that was passed with it, or -1."""
    await _ready(source.fileno(), for_writing=False)
    try:
        _, descriptors, _, _ = socket.recv_fds(source, size, 1, socket.MSG_CMSG_CLOEXEC)
    except ConnectionResetError:
        return -1
    return descriptors[0] if descriptors else -1


async def _ready(descriptor: int, *, for_writing: bool) -> None:
    loop, is_ready = asyncio.get_running_loop(), asyncio.Event()
    add, remove = (loop.add_writer, loop.remove_writer) if for_writing else (loop.add_reader, loop.remove_reader)
    add(descriptor, is_ready.set)
    try:
        await is_ready.wait()
    finally:
        remove(descriptor)


def _window_size(rows: int, columns: int) -> bytes:
    return struct.pack("HHHH", rows, columns, 0, 0)
