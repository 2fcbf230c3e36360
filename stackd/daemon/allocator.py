"""Tunes glibc's memory allocator for a process that runs for months. With another C library, these functions do nothing."""

from __future__ import annotations

import asyncio
import ctypes
import time
from dataclasses import dataclass

_M_ARENA_MAX = -8

CHECK_SECONDS = 3.0
IDLE_CPU_SECONDS = 0.1
"""The process is idle if it has used less CPU time than this between two checks."""
WORK_CPU_SECONDS = 0.5
"""Minimum CPU time between two trims of the heap, which keeps their share of it negligible."""


def use_one_arena() -> None:
    """Make all threads allocate from one arena. By default each gets its own, which costs 5 MiB and gains little under the
    GIL.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(_M_ARENA_MAX, 1)


@dataclass(slots=True)
class TrimSchedule:
    """Decides when to trim the heap: once after each period of work. The fields are readings of the process's CPU time."""

    checked_at: float = 0.0
    trimmed_at: float = 0.0

    def check(self, cpu_seconds: float) -> bool:
        """Record the process's CPU time, and return True if the heap should be trimmed now."""
        is_due = cpu_seconds - self.checked_at < IDLE_CPU_SECONDS and cpu_seconds - self.trimmed_at >= WORK_CPU_SECONDS
        self.checked_at = cpu_seconds
        if is_due:
            self.trimmed_at = cpu_seconds
        return is_due


async def trim_heap_when_idle() -> None:
    """Return the heap's free pages to the kernel whenever the process has become idle, until cancelled.

    By itself, glibc returns only free memory at the end of the heap, so a process stays as large as it was at its busiest.
    """
    malloc_trim, schedule = getattr(ctypes.CDLL(None), "malloc_trim", None), TrimSchedule()
    while malloc_trim is not None:
        await asyncio.sleep(CHECK_SECONDS)
        if schedule.check(time.process_time()):
            malloc_trim(ctypes.c_size_t(0))
