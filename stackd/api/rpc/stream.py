"""The message stream interface between the dispatcher and an agent, and its in-memory implementation.

Higher layers don't depend on gRPC. The same session runs over `memory_pair()` within one process and in the simulator, and over
a bidirectional gRPC call between machines (`api/transport/agent_stream.py`). Messages arrive complete, in order and exactly
once, or the stream ends.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Any, Protocol

from stackd.base.errors import Unavailable

QUEUE_LIMIT = 1024
"""Maximum number of queued messages per direction. Beyond it the sender blocks, which bounds memory with a slow reader."""


class StreamClosed(Unavailable):
    """Raised when the stream is closed and no more messages will arrive."""

    def __init__(self, why: str = "the stream has ended") -> None:
        super().__init__("api.stream.closed", why)


class Stream[In, Out](Protocol):
    """One end of a stream: receives `In`, sends `Out`."""

    async def receive(self) -> In:
        """Return the next message. Raises StreamClosed at the end of the stream."""
        ...

    async def send(self, message: Out) -> None:
        """Send a message, blocking while the peer is slow. Raises StreamClosed if the stream is closed."""
        ...

    async def close(self) -> None:
        """End the stream in both directions; messages already sent may still be received."""
        ...


class _Pipe:
    """One direction of an in-memory stream: a bounded queue that can be closed."""

    def __init__(self) -> None:
        self._messages: deque[Any] = deque()
        self._changed = asyncio.Condition()
        self._closed = False

    async def put(self, message: Any) -> None:
        async with self._changed:
            await self._changed.wait_for(lambda: self._closed or len(self._messages) < QUEUE_LIMIT)
            if self._closed:
                raise StreamClosed
            self._messages.append(message)
            self._changed.notify_all()

    async def get(self) -> Any:
        async with self._changed:
            await self._changed.wait_for(lambda: self._closed or bool(self._messages))
            if not self._messages:
                raise StreamClosed
            message = self._messages.popleft()
            self._changed.notify_all()
            return message

    async def end(self) -> None:
        async with self._changed:
            self._closed = True
            self._changed.notify_all()


class MemoryStream[In, Out]:
    """One end of an in-memory stream."""

    def __init__(self, incoming: _Pipe, outgoing: _Pipe) -> None:
        self._incoming = incoming
        self._outgoing = outgoing

    async def receive(self) -> In:
        message: In = await self._incoming.get()
        return message

    async def send(self, message: Out) -> None:
        await self._outgoing.put(message)

    async def close(self) -> None:
        await self._incoming.end()
        await self._outgoing.end()


def memory_pair() -> tuple[MemoryStream[Any, Any], MemoryStream[Any, Any]]:
    """Return the two connected ends of a new in-memory stream."""
    left, right = _Pipe(), _Pipe()
    return MemoryStream(left, right), MemoryStream(right, left)
