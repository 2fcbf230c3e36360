"""The node's lease, which implements `x-stackd.fence`: fenced tasks may run only while the lease is valid.

Each acknowledged heartbeat extends the lease, counted from when the heartbeat was sent. The manager can't have received it
earlier, so the lease always expires on the node before it expires on the manager. Until the first acknowledgement there is no
lease, except one that a previous agent process saved during the same boot; a restart never extends it. Pure: times are
arguments, measured by `SteadyClock.elapsed`.
"""

from __future__ import annotations

from dataclasses import dataclass

from stackd.base.time import Duration

UNANSWERED_MAX = 100
"""Maximum number of unacknowledged heartbeats to remember. A session times out long before it reaches this."""

FOR_EVER = Duration(2**63 - 1)
"""The remaining time of a lease that never expires."""

_OVER = (Duration(-1), Duration(1))
"""Start and duration of a lease that had already expired at boot."""


@dataclass(frozen=True, slots=True)
class LeaseNote:
    """A lease as saved for the next agent process: the boot ID, the start time, and the duration (0 for unlimited)."""

    boot: str
    since: Duration
    lasts: Duration


class Lease:
    """The lease of one node. `record` is its current state, for saving to disk."""

    def __init__(self, boot: str, noted: LeaseNote | None = None) -> None:
        """Create a lease for the boot ID `boot`. The `saved` record is used only if it is from the same boot."""
        self.note = noted if noted is not None and noted.boot == boot != "" else LeaseNote(boot, *_OVER)
        self._asked: dict[int, Duration] = {}
        self._number = 0

    def ask(self, now: Duration) -> int:
        """Record that a heartbeat is about to be sent, and return its sequence number."""
        self._number += 1
        self._asked[self._number] = now
        if len(self._asked) > UNANSWERED_MAX:
            del self._asked[next(iter(self._asked))]
        return self._number

    def grant(self, number: int, lasts: Duration | None = None) -> None:
        """Extend the lease after a manager has acknowledged heartbeat `number`.

        The first response of each session also sets the lease's `duration` (0 for unlimited).
        """
        asked = self._asked.get(number)
        if asked is None:
            return
        since = max(self.note.since, asked)
        self.note = LeaseNote(self.note.boot, since, self.note.lasts if lasts is None else lasts)
        self._asked = {other: at for other, at in self._asked.items() if other > number}

    def left(self, now: Duration) -> Duration:
        """Return the time until the lease expires, or 0 if it has expired."""
        if not self.note.lasts:
            return FOR_EVER
        return Duration(max(0, self.note.since + self.note.lasts - now))
