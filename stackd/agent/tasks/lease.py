"""The node's lease, which implements `x-stackd.fence`: tasks with that setting may run only while the lease is valid, so that a
node cut off from the managers stops them before they are replaced.

Each acknowledged heartbeat extends the lease, counted from when the heartbeat was sent. The manager can't have received it
earlier, so the lease always expires on the node before it expires on the manager. Until the first acknowledgement there is no
lease, except one that a previous agent process saved during the same boot; a restart never extends it. Pure: times are
arguments, measured by `SteadyClock.elapsed`.
"""

from __future__ import annotations

from dataclasses import dataclass

from stackd.base.time import Duration

MAX_PENDING_HEARTBEATS = 100
"""Maximum number of unacknowledged heartbeats to remember. A session times out long before it reaches this."""

UNLIMITED = Duration(2**63 - 1)
"""The remaining time to report if the node may run all its tasks indefinitely without hearing from a manager."""

_EXPIRED = (Duration(-1), Duration(1))
"""Start and duration of a period that has already expired at boot. With it, tasks with `x-stackd.fence` can't run until a
manager acknowledges a heartbeat.
"""


@dataclass(frozen=True, slots=True)
class LeaseRecord:
    """The period for which a node may run tasks with `x-stackd.fence` without hearing from a manager, as saved for an agent
    restart: the boot ID, the start time, and the duration (0 for unlimited).
    """

    boot: str
    since: Duration
    duration: Duration


class Lease:
    """The time for which a node may keep running tasks with `x-stackd.fence` without hearing from a manager. After it, they
    must stop, because they may be replaced elsewhere. `record` is the state to save to disk.
    """

    def __init__(self, boot: str, saved: LeaseRecord | None = None) -> None:
        """Start tracking how long the node may run tasks with `x-stackd.fence` without a manager. The `saved` period is used
        only if it has the boot ID `boot`; otherwise the time has already run out.
        """
        self.record = saved if saved is not None and saved.boot == boot != "" else LeaseRecord(boot, *_EXPIRED)
        self._sent_at: dict[int, Duration] = {}
        self._number = 0

    def begin_heartbeat(self, now: Duration) -> int:
        """Record that a heartbeat is about to be sent, and return its sequence number."""
        self._number += 1
        self._sent_at[self._number] = now
        if len(self._sent_at) > MAX_PENDING_HEARTBEATS:
            del self._sent_at[next(iter(self._sent_at))]
        return self._number

    def grant(self, number: int, duration: Duration | None = None) -> None:
        """Extend the time for which tasks with `x-stackd.fence` may run, after a manager has acknowledged heartbeat `number`.

        The first response of each session also sets the `duration` that each heartbeat grants (0 for unlimited).
        """
        sent_at = self._sent_at.get(number)
        if sent_at is None:
            return
        since = max(self.record.since, sent_at)
        self.record = LeaseRecord(self.record.boot, since, self.record.duration if duration is None else duration)
        self._sent_at = {other: at for other, at in self._sent_at.items() if other > number}

    def remaining(self, now: Duration) -> Duration:
        """Return how much longer the node may run tasks with `x-stackd.fence` without an acknowledged heartbeat, or 0 if they
        must stop now.
        """
        if not self.record.duration:
            return UNLIMITED
        return Duration(max(0, self.record.since + self.record.duration - now))
