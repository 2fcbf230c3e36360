"""Time types. Instants and durations are integer nanoseconds, as in the Docker API, so they compare exactly."""

from __future__ import annotations

from typing import NewType, Protocol

Instant = NewType("Instant", int)
"""A point in time, in nanoseconds since the Unix epoch by the cluster's clock."""

Duration = NewType("Duration", int)
"""A duration in nanoseconds."""

MILLISECOND = Duration(1_000_000)
SECOND = Duration(1_000_000_000)
MINUTE = Duration(60 * SECOND)
HOUR = Duration(60 * MINUTE)
DAY = Duration(24 * HOUR)


class Clock(Protocol):
    """A source of the current time for code that does I/O. The orchestration logic never reads a clock; it is given the time as
    an argument.
    """

    def now(self) -> Instant: ...


class SteadyClock(Clock, Protocol):
    """A clock that also has a monotonic counter, for measuring intervals regardless of changes to the system time."""

    @property
    def boot(self) -> str:
        """Return an ID of the machine's current boot, or "" if it is unknown. Monotonic times are comparable only within one
        boot.
        """
        ...

    def elapsed(self) -> Duration:
        """Return the monotonic time since a fixed point in this boot. It counts through suspend and process restarts."""
        ...


def after(instant: Instant, duration: int) -> Instant:
    """Return the instant `duration` nanoseconds after `instant`."""
    return Instant(instant + duration)


def seconds(value: float) -> Duration:
    """Convert a number of seconds to a Duration."""
    return Duration(round(value * SECOND))
