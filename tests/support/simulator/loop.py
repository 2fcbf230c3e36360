"""An asyncio event loop in virtual time: sleeps return instantly, and runs are deterministic.

Time advances only when nothing is ready to run, and then jumps to the next timer. Timers that are due at the same instant fire
in the order in which they were set. With a granularity (`grain`), timers fire only at its multiples, so many events coincide.
There are no sockets or threads. If every task is blocked and no timer is set, the loop raises Deadlock instead of hanging.
"""

from __future__ import annotations

import asyncio
import math
import selectors
from collections.abc import Callable, Coroutine
from contextvars import Context
from functools import partial
from typing import Any, Unpack

from stackd.base.time import SECOND, Duration, Instant

_NO_DRIFT = Duration(0)

EPOCH = Instant(1_767_225_600 * SECOND)
"""Start time of simulated wall clocks: the first second of 2026."""


class Deadlock(Exception):
    """Every asyncio task is blocked and no timer is set."""


class _InstantSelector(selectors.DefaultSelector):
    """A selector that advances virtual time instead of blocking."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        if timeout is None:
            raise Deadlock("deadlock: every task is blocked and no timer is set")
        self.now += max(0.0, timeout)
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """Event loop whose virtual time starts at 0. `grain` is the timer granularity in seconds, or 0 for exact timers."""

    def __init__(self, grain: float = 0.0) -> None:
        self._instants = _InstantSelector()
        self._grain = grain
        super().__init__(self._instants)

    def time(self) -> float:
        return self._instants.now

    def call_at[*Ts](
        self, when: float, callback: Callable[[Unpack[Ts]], object], *args: *Ts, context: Context | None = None
    ) -> asyncio.TimerHandle:
        at = when if not self._grain else math.ceil(when / self._grain) * self._grain
        return super().call_at(at, callback, *args, context=context)


class VirtualClock:
    """A host's clock in virtual time. `drift` is its wall-clock offset, and `boots` counts the host's boots."""

    def __init__(self, drift: Duration = _NO_DRIFT) -> None:
        self.drift = drift
        self.boots = 1

    @property
    def boot(self) -> str:
        return str(self.boots)

    def now(self) -> Instant:
        return Instant(EPOCH + self.drift + self.elapsed())

    def elapsed(self) -> Duration:
        return Duration(round(asyncio.get_running_loop().time() * SECOND))


def run[T](main: Coroutine[Any, Any, T], *, grain: float = 0.0) -> T:
    """Run the coroutine `main` to completion in virtual time."""
    with asyncio.Runner(loop_factory=partial(VirtualLoop, grain)) as runner:
        return runner.run(main)
