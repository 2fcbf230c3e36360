"""Credit-based flow control for log and exec output on the agent's stream."""

from __future__ import annotations

import asyncio


class Credit:
    """A flow-control window: how many lines or bytes of output may still be sent. It starts at `window` and never exceeds
    it.
    """

    def __init__(self, window: int) -> None:
        self._window = window
        self._available = window
        self._granted = asyncio.Event()

    def grant(self, amount: int) -> None:
        """Allow `amount` more lines or bytes of output to be sent, because the receiver has consumed that many."""
        self._available = min(self._window, self._available + amount)
        self._granted.set()

    async def take(self, minimum: int, maximum: int) -> int:
        """Wait until flow control allows sending at least `minimum` lines or bytes, then claim up to `maximum`. Return the
        number claimed.
        """
        while self._available < minimum:
            self._granted.clear()
            await self._granted.wait()
        taken = min(self._available, maximum)
        self._available -= taken
        return taken
