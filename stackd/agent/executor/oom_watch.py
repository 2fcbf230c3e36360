"""Notices out-of-memory kills through the host's one counter, so that an idle task costs no polling."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from stackd.agent.executor.monitor.files import oom_kills

POLL_SECONDS = 2.0


class OomWatch:
    """Polls the number of processes that the kernel has killed on this host."""

    def __init__(self, counter: str = "/proc/vmstat") -> None:
        self._counter = counter
        self._kills = 0
        self._noticed_at = -math.inf
        self._watchers: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None

    def start(self, *on_kill: Callable[[], None]) -> None:
        """Poll until `close`, and call `on_kill` after kills anywhere on the host."""
        self._watchers += on_kill
        self._kills = oom_kills(self._counter)
        self._poll()

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    @contextmanager
    def watching(self, on_kill: Callable[[], None]) -> Iterator[None]:
        """Also call `on_kill`, until the block ends."""
        self._watchers.append(on_kill)
        try:
            yield
        finally:
            self._watchers.remove(on_kill)

    def has_just_killed(self) -> bool:
        """Return True if the kernel has killed some process in the last seconds. That is the only evidence for a
        killed task whose cgroup is gone, or that had none.
        """
        is_recent = asyncio.get_running_loop().time() - self._noticed_at < POLL_SECONDS
        return self._timer is not None and (is_recent or oom_kills(self._counter) > self._kills)

    def _poll(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(POLL_SECONDS, self._poll)
        if (kills := oom_kills(self._counter)) > self._kills:
            self._kills, self._noticed_at = kills, loop.time()
            for on_kill in tuple(self._watchers):
                on_kill()
