"""Request tracking and flow control for the manager's requests to an agent.

Logs, exec sessions, volume operations and queries are multiplexed on the agent's stream. Each kind has its own IDs.
"""

from __future__ import annotations

import asyncio
from itertools import count

from stackd.base.errors import StackdError, Unavailable


class Credit:
    """Flow-control window: the amount that a sender may still send ahead of the receiver."""

    def __init__(self, window: int) -> None:
        self._available = window
        self._is_closed = False
        self._changed = asyncio.Event()

    def spend(self, amount: int) -> bool:
        """Use up part of the flow-control window. Return False if the window is exceeded."""
        self._available -= amount
        return self._available >= 0

    def grant(self, amount: int) -> None:
        """Reopen the flow-control window by the amount of data that the receiver has consumed."""
        self._available += amount
        self._changed.set()

    def close(self) -> None:
        """Wake all senders that wait for flow-control credit, because the request has ended."""
        self._is_closed = True
        self._changed.set()

    async def wait(self) -> None:
        """Wait until the flow-control window is no longer exceeded, or is closed."""
        while self._available < 0 and not self._is_closed:
            self._changed.clear()
            await self._changed.wait()


class PendingRequest[T]:
    """An open request to an agent, with its unread responses and a flow-control window for each direction."""

    def __init__(self, number: int, window: int) -> None:
        self.number = number
        self.responses: asyncio.Queue[T | StackdError] = asyncio.Queue()
        self.inbound = Credit(window)
        self.outbound = Credit(window)

    async def receive(self) -> T:
        """Return the next response. Raises the agent's error, or Unavailable if the agent has disconnected."""
        response = await self.responses.get()
        if isinstance(response, StackdError):
            raise response
        return response


class RequestTable[T]:
    """The manager's open requests of one kind, such as log streams, to one agent. When the agent disconnects, they fail with
    the error code `lost_code`.
    """

    def __init__(self, lost_code: str, window: int = 0) -> None:
        self._lost_code = lost_code
        self._window = window
        self._pending: dict[int, PendingRequest[T]] = {}
        self._numbers = count(1)

    def open(self) -> PendingRequest[T]:
        """Register a request under a new ID."""
        number = next(self._numbers)
        self._pending[number] = PendingRequest(number, self._window)
        return self._pending[number]

    def close(self, number: int) -> bool:
        """Forget a request. Return True if it was still open, in which case the caller should cancel it on the agent."""
        request = self._pending.pop(number, None)
        if request is not None:
            request.outbound.close()
        return request is not None

    def deliver(self, number: int, response: T | StackdError, *, is_last: bool = True) -> None:
        """Route a response to its request. A response to a closed request is dropped."""
        if request := self._pending.get(number):
            request.responses.put_nowait(response)
            if is_last:
                self.close(number)

    def fail_all(self) -> None:
        """Fail all open requests, because the agent has disconnected."""
        for number in list(self._pending):
            self.deliver(number, Unavailable(self._lost_code, "the connection to the node was lost"))
