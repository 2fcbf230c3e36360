"""The time between a task's stop signal and SIGKILL."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any

from stackd.agent.executor.base import ExitStatus, StopTerms
from stackd.agent.executor.exit_status import KILLED_CODE, stop_signal
from stackd.base.time import SECOND, Duration
from stackd.util.retry import first_of

REVIEW_SECONDS = 0.5
"""Interval at which a longer period is confirmed. It must stay well below `engine.slots.fence.MARGIN`."""

CLOCK_SECONDS = 0.005
"""Time by which a timer may seem to fire early, because the event loop's clock is coarse."""


def handles_signal(pid: int, signal_name: str) -> bool:
    """Return True if a process catches a signal, or blocks it to read it later, according to proc(5). False if it has ended."""
    try:
        status = Path(f"/proc/{pid}/status").read_bytes()
        wait_channel = Path(f"/proc/{pid}/wchan").read_bytes()
    except OSError:
        return False
    if b"sigtimedwait" in wait_channel:  # tini waits there, and the kernel shows the awaited signals as unblocked
        return True
    bit = 1 << (stop_signal(signal_name) - 1)
    masks = re.findall(rb"\nSig(?:Cgt|Blk):\s(\w+)", status)
    return any(int(mask, 16) & bit for mask in masks)


class GracePeriod:
    """One stop's period, which begins now: the task's own, or an extension for as long as the `terms` grant it."""

    def __init__(self, own_ns: Duration, terms: StopTerms) -> None:
        self._own_ns = own_ns
        self._terms = terms
        self._now = asyncio.get_running_loop().time
        self._began = self._now()
        self.length_ns = Duration(max(own_ns, terms.extension()))
        self.is_cut_short = False

    @property
    def seconds(self) -> float:
        return self.length_ns / SECOND

    @property
    def is_over(self) -> bool:
        return self._has_lasted(self.length_ns)

    def _has_lasted(self, period_ns: Duration) -> bool:
        return self._now() - self._began >= period_ns / SECOND - CLOCK_SECONDS

    async def wait(self, stop: Coroutine[Any, Any, object]) -> None:
        """Wait for a `stop` that grants `seconds`. Cancel it if the period is shortened, and is then over."""
        if self.length_ns == self._own_ns:
            await stop
        else:
            await first_of(stop, self._until_cut_short())

    def explain(self, ended: ExitStatus) -> ExitStatus:
        """Add to the task's exit that this period's end has caused it, if so."""
        if self.is_over and ended.code == KILLED_CODE:
            return replace(ended, killed_after_ns=self.length_ns)
        return ended

    async def _until_cut_short(self) -> None:
        granted = self.length_ns
        while self.length_ns == granted or not self.is_over:
            await asyncio.sleep(REVIEW_SECONDS)
            self.length_ns = Duration(min(granted, max(self._own_ns, self._terms.extension())))
            if self._has_lasted(self._own_ns) and self._terms.prolongs_outage():
                self.length_ns = self._own_ns
        self.is_cut_short = True
