"""Detection of a Raft member that is half alive. Its Raft thread and its event loop watch each other.

Raft's own timeouts cover neither case. A thread that hangs in a disk write never learns of the next leader, so the event loop
would keep the agents. And if the event loop hangs, the thread's heartbeats keep a leader in office that decides nothing.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from stackd.raft.settings import Settings

HUNG_ELECTION_TIMEOUTS = 3
"""Number of election timeouts without a tick after which the thread counts as hung. The others have had their election then."""


class Watchdog:
    """Watches one member while it has other voters. `on_hung_thread` is called on the event loop."""

    def __init__(
        self, settings: Settings, to_loop: Callable[[Callable[[], None]], None], on_hung_thread: Callable[[], None]
    ) -> None:
        self._settings = settings
        self._to_loop = to_loop
        self._on_hung_thread = on_hung_thread
        self._tick_deadline: float | None = None
        self._pinged_at = 0.0
        self._is_answered = True
        self._timer: asyncio.TimerHandle | None = None

    @property
    def is_thread_hung(self) -> bool:
        deadline = self._tick_deadline
        return deadline is not None and time.monotonic() >= deadline

    @property
    def is_loop_hung(self) -> bool:
        return not self._is_answered and time.monotonic() - self._pinged_at >= self._settings.hung_loop_seconds

    def tick(self, *, is_sole_voter: bool) -> None:
        """Record that the Raft thread is running, and ping the event loop now and then. Call this from that thread."""
        if is_sole_voter:
            self._tick_deadline, self._is_answered = None, True
            return
        now, timeout = time.monotonic(), self._settings.election_max_seconds
        self._tick_deadline = now + HUNG_ELECTION_TIMEOUTS * timeout
        if self._is_answered and now - self._pinged_at >= timeout:
            self._pinged_at, self._is_answered = now, False
            self._to_loop(self._check_thread)

    def _check_thread(self) -> None:
        self._is_answered = True
        if self._timer is not None:
            self._timer.cancel()
        if self.is_thread_hung:
            self._on_hung_thread()
        elif (deadline := self._tick_deadline) is not None:
            self._timer = asyncio.get_running_loop().call_later(deadline - time.monotonic(), self._check_thread)
