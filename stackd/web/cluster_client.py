"""Async cluster client for the dashboard. Every call is made as the signed-in user, so the cluster enforces permissions."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol

from stackd.api.rpc.method import Streaming, Unary
from stackd.api.transport.client import ResponseStream
from stackd.base.errors import StackdError

MAX_BUFFERED_ITEMS = 50
"""Maximum number of messages from a streaming RPC that are buffered for the web dashboard. When the buffer is full, reading
pauses, so no messages are dropped.
"""


class ClusterClient(Protocol):
    async def call[Q, A](self, method: Unary[Q, A], request: Q) -> A:
        """Make a unary call. Raises the StackdError returned by the cluster, or Unavailable."""
        ...

    def stream[Q, A](self, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
        """Make a streaming call and yield its responses. Raises the same errors as `call`."""
        ...


class Daemon(Protocol):
    """A blocking daemon client. Implemented by `stackd.api.transport.client.Client`."""

    def call[Q, A](self, method: Unary[Q, A], request: Q) -> A: ...
    def stream[Q, A](self, method: Streaming[Q, A], request: Q) -> ResponseStream[A]: ...


Connect = Callable[[], AbstractContextManager[Daemon]]


class ThreadedClusterClient:
    """Adapts the CLI's blocking RPC client to the async `ClusterClient` interface that the web dashboard uses, by running each
    call in a thread.
    """

    def __init__(self, connect: Connect) -> None:
        self._connect = connect

    async def call[Q, A](self, method: Unary[Q, A], request: Q) -> A:
        def blocking_call() -> A:
            with self._connect() as daemon:
                return daemon.call(method, request)

        return await asyncio.to_thread(blocking_call)

    async def stream[Q, A](self, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
        reader = _StreamReader(self._connect, method, request)
        threading.Thread(target=reader.run, daemon=True).start()
        try:
            while not isinstance(item := await reader.queue.get(), _EndOfStream):
                yield item
            if item.error is not None:
                raise item.error
        finally:
            reader.close()


class _EndOfStream:
    """Queue sentinel that marks the end of a stream, with its error if it failed."""

    def __init__(self, error: StackdError | None = None) -> None:
        self.error = error


class _StreamReader:
    """Reads a blocking stream in a thread and passes its items to the event loop through a queue."""

    def __init__(self, connect: Connect, method: Streaming[Any, Any], request: Any) -> None:
        self.queue: asyncio.Queue[Any] = asyncio.Queue(MAX_BUFFERED_ITEMS)
        self._loop = asyncio.get_running_loop()
        self._call = connect, method, request
        self._stream: ResponseStream[Any] | None = None
        self._closed = False

    def run(self) -> None:
        connect, method, request = self._call
        try:
            with connect() as daemon:
                self._stream = daemon.stream(method, request)
                if self._closed:  # closed before the stream was opened
                    self._stream.close()
                for item in self._stream:
                    self._put(item)
            self._put(_EndOfStream())
        except StackdError as error:
            self._put(_EndOfStream(error))

    def _put(self, item: object) -> None:
        if not self._closed:
            try:
                asyncio.run_coroutine_threadsafe(self.queue.put(item), self._loop).result()
            except RuntimeError, asyncio.CancelledError:
                self._closed = True  # the event loop has stopped

    def close(self) -> None:
        """Close the stream and drain the queue, which unblocks the reader thread if it is waiting for space."""
        self._closed = True
        if self._stream is not None:
            self._stream.close()
        while not self.queue.empty():
            self.queue.get_nowait()
