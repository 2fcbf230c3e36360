"""Tells a restic process that works from one that waits for its repository.

restic's own percentage stands still while it derives its key, loads the index and uploads the last data, so the kernel's
counters are read too.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

SAMPLE_SECONDS = 0.25

_STEP_BYTES, _STEP_CPU_SECONDS = 32 * 1024, 0.1
"""The I/O and the CPU time that each count as one step of work. A waiting restic uses far less for its status lines."""


class Activity:
    """The progress of one process. Its reader sets `share` and `retry_reason` from restic's output."""

    def __init__(self, pid: int) -> None:
        self._folder = Path("/proc", str(pid))
        self.share = 0.0
        self.retry_reason = ""

    async def wait_stalled(self, seconds: float) -> None:
        """Return once the process has made no progress for `seconds`. Repeating a failed request is none."""
        share, steps, idle = self.share, self._count_steps(), 0.0
        while idle < seconds:
            await asyncio.sleep(SAMPLE_SECONDS)
            idle += SAMPLE_SECONDS
            done = self._count_steps()
            if self.share != share or (done >= steps + 1 and not self.retry_reason):
                share, steps, idle, self.retry_reason = self.share, done, 0.0, ""

    def _count_steps(self) -> float:
        times = self._read("stat").rpartition(")")[2].split()[11:13]  # utime and stime
        transferred = self._read("io").split()[1:4:2]  # rchar and wchar
        cpu_seconds = sum(map(int, times)) / os.sysconf("SC_CLK_TCK")
        return cpu_seconds / _STEP_CPU_SECONDS + sum(map(int, transferred)) / _STEP_BYTES

    def _read(self, name: str) -> str:
        try:
            return (self._folder / name).read_text()
        except OSError:  # the process has ended, or the kernel doesn't count I/O
            return ""
