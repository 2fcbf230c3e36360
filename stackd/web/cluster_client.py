"""The cluster as the person at the page reaches it. Rights are the cluster's business: each call is made as that person."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractContextManager
from typing import Any, Protocol

from stackd.api.rpc.method import A, Q, Streaming, Unary
from stackd.api.transport.client import Incoming
from stackd.base.errors import StackdError

ITEMS_WAITING = 50
"""Who takes a stream more slowly gets it more slowly: nothing is lost."""


class Cluster(Protocol):
    async def call(self, method: Unary[Q, A], request: Q) -> A:
        """Raises the StackdError that the cluster answers with, or Unavailable."""
        ...

    def stream(self, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
        """The same for a call with many answers."""
        ...


class Daemon(Protocol):
    """`stackd.api.transport.client.Client` is the real one."""

    def call(self, method: Unary[Q, A], request: Q) -> A: ...
    def stream(self, method: Streaming[Q, A], request: Q) -> Incoming[A]: ...


Connect = Callable[[], AbstractContextManager[Daemon]]


class FromHere:
    """As the commands of this machine do: `connect` opens a connection whose calls block, so each has a thread."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect

    async def call(self, method: Unary[Q, A], request: Q) -> A:
        def ask() -> A:
            with self._connect() as daemon:
                return daemon.call(method, request)

        return await asyncio.to_thread(ask)

    async def stream(self, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
        reader = _Reader(self._connect, method, request)
        threading.Thread(target=reader.run, daemon=True).start()
        try:
            while not isinstance(item := await reader.queue.get(), _End):
                yield item
            if item.error is not None:
                raise item.error
        finally:
            reader.end()


class _End:
    """Behind the last item."""

    def __init__(self, error: StackdError | None = None) -> None:
        self.error = error


class _Reader:
    """Reads a stream in a thread, for a loop."""

    def __init__(self, connect: Connect, method: Streaming[Any, Any], request: Any) -> None:
        self.queue: asyncio.Queue[Any] = asyncio.Queue(ITEMS_WAITING)
        self._loop = asyncio.get_running_loop()
        self._asked = connect, method, request
        self._stream: Incoming[Any] | None = None
        self._has_ended = False

    def run(self) -> None:
        connect, method, request = self._asked
        try:
            with connect() as daemon:
                self._stream = daemon.stream(method, request)
                if self._has_ended:  # before there was anything to close
                    self._stream.close()
                for item in self._stream:
                    self._put(item)
            self._put(_End())
        except StackdError as error:
            self._put(_End(error))

    def _put(self, item: object) -> None:
        if not self._has_ended:
            try:
                asyncio.run_coroutine_threadsafe(self.queue.put(item), self._loop).result()
            except (RuntimeError, asyncio.CancelledError):
                self._has_ended = True  # the loop is over

    def end(self) -> None:
        """Nobody takes anything more; what waits for room in the queue gets it."""
        self._has_ended = True
        if self._stream is not None:
            self._stream.close()
        while not self.queue.empty():
            self.queue.get_nowait()
