"""Health check state machine. It does no I/O; times are passed in as seconds.

It follows Docker's rules: a 30 s interval, a 30 s timeout, 3 retries and no start period by default, and failures during the
start period don't count. Unlike in Docker, checks run in quick succession until the first success, so a task that starts
quickly needn't wait a full interval. At most one failure per interval still counts.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass

from stackd.base.time import SECOND, Duration
from stackd.spec.stack import Healthcheck

STARTUP_INTERVAL_SECONDS = 1.0
"""The pause between checks until the first success, unless the interval is shorter or `start_interval` is given."""


@dataclass(frozen=True, slots=True)
class ResolvedHealthCheck:
    """A health check with Docker's defaults applied. A `start_interval` of 0 selects stackd's default."""

    argv: tuple[str, ...]
    interval: float
    timeout: float
    retries: int
    start_period: float
    start_interval: float = 0.0

    @property
    def first_interval_ns(self) -> Duration:
        """Return the configured time between the checks of a task that has just started."""
        return Duration(round(((self.start_period and self.start_interval) or self.interval) * SECOND))


class HealthStatus(enum.Enum):
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


def resolve_health_check(spec: Healthcheck | None) -> ResolvedHealthCheck | None:
    """Return the health check for a spec, or None if the spec has no test or disables it with NONE."""
    if spec is None or not spec.test or spec.test[0] == "NONE":
        return None
    kind, *args = spec.test
    return ResolvedHealthCheck(
        argv=("/bin/sh", "-c", *args) if kind == "CMD-SHELL" else tuple(args),
        interval=(spec.interval_ns or 30 * SECOND) / SECOND,
        timeout=(spec.timeout_ns or 30 * SECOND) / SECOND,
        retries=spec.retries or 3,
        start_period=spec.start_period_ns / SECOND,
        start_interval=spec.start_interval_ns / SECOND,
    )


class HealthTracker:
    """Derives a task's health status from consecutive health check results."""

    def __init__(self, check: ResolvedHealthCheck, started: float, *, healthy: bool = False) -> None:
        """Start tracking a task's health. Pass `healthy` for a task that has already passed a check, such as one found running
        after a daemon restart.
        """
        self._check = check
        self._counted_at = started
        self._start_period_end = started + check.start_period
        self._failures = 0
        self.state = HealthStatus.HEALTHY if healthy else HealthStatus.STARTING

    @property
    def next_delay_seconds(self) -> float:
        """Return the number of seconds until the next health check."""
        if self.state is not HealthStatus.STARTING:
            return self._check.interval
        return self._check.start_interval or min(STARTUP_INTERVAL_SECONDS, self._check.interval)

    def record(self, succeeded: bool, now: float) -> HealthStatus:
        """Record the result of a health check and return the new status."""
        if succeeded:
            self._failures = 0
            self.state = HealthStatus.HEALTHY
        elif self.state is HealthStatus.HEALTHY or self._counts(now):
            self._failures += 1
            self._counted_at = now
            if self._failures >= self._check.retries:
                self.state = HealthStatus.UNHEALTHY
        return self.state

    def _counts(self, now: float) -> bool:
        """Return True if a failure before the first success counts: only after the start period, and once per interval."""
        return now >= self._start_period_end and now - self._counted_at >= self._check.interval
