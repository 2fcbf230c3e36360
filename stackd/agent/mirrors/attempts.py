"""Paces the repeated attempts at each kind of work on a copy, and remembers why they have failed."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from stackd.util.retry import Backoff
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

FIRST_DELAY_SECONDS = 0.1
MAX_DELAY_SECONDS = 10.0


@dataclass(slots=True)
class _Series:
    backoff: Backoff
    due_at: float = 0.0
    error: str = ""


class Attempts:
    """The attempts for one mirror. Each kind of work is named by a phrase that follows "cannot", and waits only for itself.

    A success delays the next attempt too, so that steps which undo each other can't spin.
    """

    def __init__(self, mirror: str) -> None:
        self._mirror = mirror
        self._series: dict[str, _Series] = {}
        self._wake_at = math.inf

    @property
    def error(self) -> str:
        return next((series.error for series in self._series.values() if series.error), "")

    def has_failed(self, work: str) -> bool:
        return work in self._series and bool(self._series[work].error)

    def is_due(self, work: str) -> bool:
        """Return True if `work` may be tried now. Otherwise `take_delay` says when."""
        series = self._series.get(work)
        if series is None or series.due_at <= _now():
            return True
        self._wake_at = min(self._wake_at, series.due_at)
        return False

    def take_delay(self) -> float:
        """Return the seconds until the first of the work that wasn't due, since the last call."""
        wake_at, self._wake_at = self._wake_at, math.inf
        return wake_at - _now()

    async def run(self, work: str, attempt: Awaitable[object]) -> bool:
        """Make one attempt, and return True if it has succeeded."""
        error = ""
        try:
            await attempt
        except OSError as failure:
            error = f"cannot {work}: {failure.strerror or failure}"
        except Exception as failure:  # a bug must not stop the agent, which alone can resume frozen writes
            log.exception("work on a mirror failed unexpectedly: mirror=%s", self._mirror)
            error = f"cannot {work}: internal error: {type(failure).__name__}: {failure}"
        series = self._series.setdefault(work, _Series(Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)))
        if error not in ("", series.error):
            log.warning("work on a mirror has failed: mirror=%s error=%s", self._mirror, error)
        series.error = error
        series.due_at = _now() + series.backoff.next_delay()
        return not error

    def forget(self, *works: str) -> None:
        """Drop the errors and delays of work that is no longer needed."""
        for work in works:
            self._series.pop(work, None)


async def blocking[T](call: Callable[[], T]) -> T:
    """Make a call in a thread of its own, which neither waits for a pool nor delays the daemon's exit."""
    return await asyncio.wrap_future(run_detached(call, "mirror"))


def _now() -> float:
    return asyncio.get_running_loop().time()
