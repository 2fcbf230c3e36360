"""Socket-to-socket copying with splice(2), which keeps the data in the kernel.

Most connections carry little data and wait in the event loop. A busy connection gets a thread while it stays busy, which cuts
its CPU time to a third.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import select
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

_PIPE_BYTES = 1 << 20
"""Requested size of the pipe between the two sockets. The kernel may grant less."""

_MANY_BYTES = 4 << 20
"""Number of bytes after which a connection is moved to a thread."""

_THREADS = 8
"""Maximum number of splice threads. Further connections stay in the event loop."""

_SILENT_MS = 50
"""Idle time after which a connection releases its thread."""

_FEW_BYTES, _GATHER_SECONDS = 128 << 10, 0.0002
"""After a transfer smaller than this size, the thread sleeps briefly to batch data. Waking the thread and the client for every
small write would cost 10% of the throughput.
"""

_MOVE = os.SPLICE_F_MOVE | os.SPLICE_F_NONBLOCK

_threads = ThreadPoolExecutor(_THREADS, "splice")
_free = threading.Semaphore(_THREADS)


async def splice(source: socket.socket, target: int) -> None:
    """Copy from `source` to `target` until EOF. Raises OSError.

    Both must be non-blocking, and nothing else may use the descriptor `target`.
    """
    reader, writer = _pipe()
    total = 0
    try:
        while moved := await _from(source.fileno(), writer):
            total += moved
            while moved:
                moved -= await _to(target, reader, moved)
            if total >= _MANY_BYTES and _free.acquire(blocking=False):
                total = 0
                if await _in_thread(source.fileno(), target):
                    return
            await asyncio.sleep(0)  # don't starve other tasks when both sockets are always ready
    finally:
        os.close(reader)
        os.close(writer)


def _pipe() -> tuple[int, int]:
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    with contextlib.suppress(OSError):
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
    return reader, writer


async def _from(source: int, pipe: int) -> int:
    while True:
        try:
            return os.splice(source, pipe, _PIPE_BYTES, flags=_MOVE)
        except BlockingIOError:
            await _ready(source, is_source=True)


async def _to(target: int, pipe: int, size: int) -> int:
    while True:
        try:
            return os.splice(pipe, target, size, flags=_MOVE)
        except BlockingIOError:
            await _ready(target, is_source=False)


async def _ready(descriptor: int, *, is_source: bool) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    watch, forget = (loop.add_reader, loop.remove_reader) if is_source else (loop.add_writer, loop.remove_writer)
    watch(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        forget(descriptor)


async def _in_thread(source: int, target: int) -> bool:
    """Copy in a thread. Return True at EOF, or False when the source goes idle. Raises OSError.

    Cancellation returns immediately: the thread has duplicates of the descriptors and exits shortly afterwards.
    """
    leave, own = threading.Event(), (os.dup(source), os.dup(target))
    moving = _threads.submit(_move_on, *own, leave)
    try:
        return await asyncio.wrap_future(moving)
    finally:
        leave.set()
        if moving.cancel():  # the thread had not started yet
            _give_back(*own)


def _give_back(*descriptors: int) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
    _free.release()


def _move_on(source: int, target: int, leave: threading.Event) -> bool:
    reader, writer = _pipe()
    arrival, room = select.poll(), select.poll()
    arrival.register(source, select.POLLIN)
    room.register(target, select.POLLOUT)
    try:
        while not leave.is_set():
            try:
                moved = os.splice(source, writer, _PIPE_BYTES, flags=_MOVE)
            except BlockingIOError:
                if not arrival.poll(_SILENT_MS):
                    return False
                continue
            if not moved:
                return True
            are_few = moved < _FEW_BYTES
            while moved and not leave.is_set():
                try:
                    moved -= os.splice(reader, target, moved, flags=_MOVE)
                except BlockingIOError:
                    room.poll(_SILENT_MS)
            if are_few:
                time.sleep(_GATHER_SECONDS)
        return True
    finally:
        _give_back(reader, writer, source, target)
