"""Keeps the CPU time that a monitor spends on its task's output within the task's own CPU limit.

The monitor stays out of the task's cgroup, where a busy task would delay its own stop and health checks.
"""

from __future__ import annotations

import time

_BURST_SECONDS = 1.0
"""Time for which a quiet task saves up its share, so that an occasional stack trace is copied without a pause."""


class OutputPacer:
    """Tells when to read more output. Meanwhile the pipe fills and the task waits, so no line is lost. 0 `cpus` is no limit."""

    def __init__(self, cpus: float) -> None:
        self._cpus = cpus
        self._paid_until = float("-inf")

    def charge(self, cpu_seconds: float) -> float | None:
        """Count the cost of a copy. Return the monotonic time until which to pause, or None to go on."""
        if not self._cpus:
            return None
        now = time.monotonic()
        self._paid_until = max(self._paid_until, now - _BURST_SECONDS) + cpu_seconds / self._cpus
        return self._paid_until if self._paid_until > now else None
