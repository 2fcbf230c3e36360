"""Cluster time: the monotonic clock used for all deadlines, and for the timestamps of Raft log entries and stored records.

Cluster time advances from the latest log entry by a monotonic clock, and slews towards the leader's wall clock at between 0.5
and 1.5 times real time. A wall clock jump or a change of leader therefore cannot make a duration shorter than two thirds or
longer than twice its true length.

A task that must never run twice is replaced only after its unreachable node has had time to stop it. This wait is called a
fence (`engine.slots.fence`). While one is pending, cluster time never runs faster than real time, so the wait is at least as
long as specified. The node times its own deadline (its lease) with the same kind of clock.

A leader jumps to its wall clock only if it has received no entry from another leader since it started, as when a single-node
cluster starts or all managers were off. Even then, pending fences end first. Cluster time goes backwards only
to undo such a jump, and all stored times then move with it (`engine.state.values.time_jumps`).
"""

from __future__ import annotations

from collections.abc import Callable
from math import ceil

from stackd.base.time import MILLISECOND, SECOND, Duration, Instant, SteadyClock
from stackd.engine.slots.fence import fence_end
from stackd.engine.state.values.time_jumps import MIN_JUMP, TimeJump
from stackd.engine.state.view import View

SLOWEST, FASTEST = 0.5, 1.5
"""Minimum and maximum speed of the cluster's logical clock, relative to real time, while it gradually adjusts to the leader's
wall clock.
"""

TOLERANCE = Duration(50 * MILLISECOND)
"""The cluster's logical clock may lag the leader's wall clock by this much without speeding up. Synchronized clocks are rarely
much closer.
"""

IsFencing = Callable[[Instant], bool]
"""Returns True if, at the given time, the leader is still waiting for an unreachable node to stop a task that must never run
twice. It scans all tasks, so it is called only when needed.
"""


class ClusterTime:
    """The clock that timestamps Raft log entries and measures deadlines. It follows wall clock jumps
    only gradually. Use it only from the event loop.
    """

    def __init__(self, clock: SteadyClock) -> None:
        self._clock = clock
        self._last = Instant(0)
        self._last_at = Duration(0)
        self._has_base = False
        self._is_catching_up = False
        self.jump: TimeJump | None = None
        """The jump that this clock has made, unless a log entry has set the clock since."""

    def observe(self, latest: Instant) -> None:
        """Synchronize this clock with the leader's, using the timestamp of a Raft log entry just received from it. Network
        delay is ignored.
        """
        self._last, self._last_at, self._has_base = latest, self._clock.elapsed(), True
        self.jump = None

    def rewind(self, latest: Instant) -> None:
        """Continue from a log entry that has set the cluster time back. It may be an old one that is replayed at startup."""
        self._last, self._last_at, self.jump = latest, self._clock.elapsed(), None

    def now(self, latest: Instant, is_fencing: IsFencing) -> Instant:
        """Return the timestamp for the next Raft log entry. `latest` is the timestamp of the latest entry."""
        at = self._clock.elapsed()
        if latest > self._last:
            self._last, self._last_at = latest, at
        passed = Duration(at - self._last_at)
        self._last, self._last_at = Instant(self._last + self._advance(passed, is_fencing)), at
        return self._last

    def seconds_until(self, instant: Instant) -> float:
        """Return how many real seconds to sleep, counted from the last call of `now`, until this clock can have reached
        `instant`. The clock runs faster than real time while it catches up with the wall clock.
        """
        left = max(0, instant - self._last) / SECOND
        return left / FASTEST if self._is_catching_up else left

    def _advance(self, passed: Duration, is_fencing: IsFencing) -> int:
        """Return how many nanoseconds this clock advances while `passed` real time elapses: more or less than that if it is
        behind or ahead of the wall clock.
        """
        offset = self._clock.now() - self._last
        self._is_catching_up = False
        if offset <= passed:
            self._has_base = True
            return max(offset, ceil(passed * SLOWEST))  # round up, or a deadline 1 ns away would never be reached
        if (self._has_base and offset <= passed + TOLERANCE) or is_fencing(self._last):
            return passed
        if not self._has_base:
            self._has_base = True
            if self._last and offset >= MIN_JUMP:
                self.jump = TimeJump(start=self._last, end=Instant(self._last + offset))
            return offset
        self._is_catching_up = True
        return min(offset, int(passed * FASTEST))


def is_fencing(view: View, now: Instant) -> bool:
    """Return True if a task that must never run twice is on an unreachable node, and the time in which the node has to stop it
    has not yet passed.
    """
    fenced = {row.digest for row in view.specs.values() if row.spec.fence}
    if not fenced:
        return False
    return any(task.spec in fenced and fence_end(view, task) > now for task in view.tasks.values())
