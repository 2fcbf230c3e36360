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

_THREAD_THRESHOLD_BYTES = 4 << 20
"""Number of bytes copied after which a connection counts as busy and moves from the event loop to a thread, where copying costs
less CPU.
"""

_THREADS = 8
"""Maximum number of splice threads. Further connections stay in the event loop."""

_IDLE_MS = 50
"""Idle time after which a connection gives up its copying thread and returns to the event loop."""

_SMALL_TRANSFER_BYTES, _BATCH_DELAY_SECONDS = 128 << 10, 0.0002
"""After a transfer smaller than this size, the thread sleeps briefly to batch data. Waking the thread and the client for every
small write would cost 10% of the throughput.
"""

_SPLICE_FLAGS = os.SPLICE_F_MOVE | os.SPLICE_F_NONBLOCK

_threads = ThreadPoolExecutor(_THREADS, "splice")
_thread_slots = threading.Semaphore(_THREADS)


async def splice(source: socket.socket, target: int) -> None:
    """Copy from `source` to `target` until EOF. Raises OSError.

    Both must be non-blocking, and nothing else may use the descriptor `target`.
    """
    reader, writer = _pipe()
    total = 0
    try:
        while moved := await _fill_pipe(source.fileno(), writer):
            total += moved
            while moved:
                moved -= await _drain_pipe(target, reader, moved)
            if total >= _THREAD_THRESHOLD_BYTES and _thread_slots.acquire(blocking=False):
                total = 0
                if await _splice_in_thread(source.fileno(), target):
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


async def _fill_pipe(source: int, pipe: int) -> int:
    while True:
        try:
            return os.splice(source, pipe, _PIPE_BYTES, flags=_SPLICE_FLAGS)
        except BlockingIOError:
            await _wait_ready(source, is_source=True)


async def _drain_pipe(target: int, pipe: int, size: int) -> int:
    while True:
        try:
            return os.splice(pipe, target, size, flags=_SPLICE_FLAGS)
        except BlockingIOError:
            await _wait_ready(target, is_source=False)


async def _wait_ready(descriptor: int, *, is_source: bool) -> None:
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    watch, unwatch = (loop.add_reader, loop.remove_reader) if is_source else (loop.add_writer, loop.remove_writer)
    watch(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        unwatch(descriptor)


async def _splice_in_thread(source: int, target: int) -> bool:
    """Copy from socket `source` to socket `target` with splice(2) in a worker thread. Return True at EOF, or False when
    `source` goes idle. Raises OSError.

    Cancellation returns immediately: the thread has duplicates of the descriptors and exits shortly afterwards.
    """
    stop, duplicates = threading.Event(), (os.dup(source), os.dup(target))
    future = _threads.submit(_splice_blocking, *duplicates, stop)
    try:
        return await asyncio.wrap_future(future)
    finally:
        stop.set()
        if future.cancel():  # the thread had not started yet
            _release_thread(*duplicates)


def _release_thread(*descriptors: int) -> None:
    for descriptor in descriptors:
        os.close(descriptor)
    _thread_slots.release()


def _splice_blocking(source: int, target: int, stop: threading.Event) -> bool:
    reader, writer = _pipe()
    readable, writable = select.poll(), select.poll()
    readable.register(source, select.POLLIN)
    writable.register(target, select.POLLOUT)
    try:
        while not stop.is_set():
            try:
                moved = os.splice(source, writer, _PIPE_BYTES, flags=_SPLICE_FLAGS)
            except BlockingIOError:
                if not readable.poll(_IDLE_MS):
                    return False
                continue
            if not moved:
                return True
            is_small = moved < _SMALL_TRANSFER_BYTES
            while moved and not stop.is_set():
                try:
                    moved -= os.splice(reader, target, moved, flags=_SPLICE_FLAGS)
                except BlockingIOError:
                    writable.poll(_IDLE_MS)
            if is_small:
                time.sleep(_BATCH_DELAY_SECONDS)
        return True
    finally:
        _release_thread(reader, writer, source, target)
