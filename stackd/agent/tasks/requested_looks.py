"""Lets the leader ask for a look at a running task's files, ahead of the routine ones (`manager.dispatcher.fresh_look`)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable


class RequestedLooks:
    """Runs one look at a time, for all who have asked before its beginning.

    The look belongs to the task's watch. So a caller that gives up doesn't interrupt it, and the task's end does.
    """

    def __init__(self, look: Callable[[], Awaitable[None]]) -> None:
        self._look = look
        self._is_served = False
        self._requested = asyncio.Event()
        self._next_done = asyncio.Event()

    async def request(self) -> None:
        """Wait for a look that begins after this call. Return at once if the task doesn't run."""
        if self._is_served:
            self._requested.set()
            await self._next_done.wait()

    async def serve(self) -> None:
        """Answer the requests until cancelled. Raises the errors of a look."""
        self._is_served = True
        try:
            while True:
                await self._requested.wait()
                done = self._take_requests()
                try:
                    await self._look()
                finally:
                    done.set()
        finally:
            self._is_served = False
            self._take_requests().set()

    def _take_requests(self) -> asyncio.Event:
        done = self._next_done
        self._next_done = asyncio.Event()
        self._requested.clear()
        return done
