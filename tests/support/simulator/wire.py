"""Simulated connections: a `Stream` with latency that can be stalled, or cut without notice to either side.

It passes the same contract tests as the other `Stream` implementations. As with TCP, messages arrive whole and in order, and a
message is lost only if the connection is cut.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from stackd.api.rpc.stream import QUEUE_LIMIT, StreamClosed

Latency = Callable[[], float]
"""Function that returns the latency of the next message, in seconds."""


class _Lane:
    """One direction of a connection. `close` still delivers messages in flight; `cut` drops them."""

    def __init__(self, latency: Latency) -> None:
        self._latency = latency
        self._in_flight: deque[tuple[float, Any]] = deque()
        self._arrived: deque[Any] = deque()
        self._latest = 0.0
        self._waiters: list[asyncio.Future[None]] = []
        self.closed = False
        self.stalled = False

    async def put(self, message: Any) -> None:
        while not self.closed and len(self._in_flight) + len(self._arrived) >= QUEUE_LIMIT:
            await self._wait()
        if self.closed:
            raise StreamClosed
        loop = asyncio.get_running_loop()
        self._latest = max(self._latest, loop.time() + self._latency())
        self._in_flight.append((self._latest, message))
        loop.call_at(self._latest, self._arrive)

    async def get(self) -> Any:
        while not self._arrived:
            if self.closed and not self._in_flight:
                raise StreamClosed
            await self._wait()
        message = self._arrived.popleft()
        self._wake()
        return message

    def close(self) -> None:
        self.closed = True
        self._wake()

    def cut(self) -> None:
        self._in_flight.clear()
        self._arrived.clear()
        self.close()

    def stall(self, stalled: bool) -> None:
        self.stalled = stalled
        self._arrive()

    def _arrive(self) -> None:
        """Deliver the messages whose latency has elapsed."""
        now = asyncio.get_running_loop().time()
        while self._in_flight and not self.stalled and self._in_flight[0][0] <= now:
            self._arrived.append(self._in_flight.popleft()[1])
        self._wake()

    def _wake(self) -> None:
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    async def _wait(self) -> None:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        await waiter


class _End:
    """One end of a simulated connection, as a `Stream`."""

    def __init__(self, incoming: _Lane, outgoing: _Lane) -> None:
        self._incoming = incoming
        self._outgoing = outgoing

    async def receive(self) -> Any:
        return await self._incoming.get()

    async def send(self, message: Any) -> None:
        await self._outgoing.put(message)

    async def close(self) -> None:
        self._incoming.close()
        self._outgoing.close()


class Wire:
    """A simulated network connection between an agent and a manager, which has latency and can be stalled or cut."""

    def __init__(self, latency: Latency) -> None:
        self._lanes = _Lane(latency), _Lane(latency)
        self.agent_end = _End(*self._lanes)
        self.manager_end = _End(*reversed(self._lanes))

    @property
    def is_open(self) -> bool:
        return not self._lanes[0].closed

    def cut(self) -> None:
        """Close both ends of the connection, and drop the messages in flight."""
        for lane in self._lanes:
            lane.cut()

    def stall(self, stalled: bool = True) -> None:
        """Silently suspend message delivery, or resume it if `stalled` is False."""
        for lane in self._lanes:
            lane.stall(stalled)
