"""Debounces a node's health reports. Pure: probe results and times are arguments.

A problem is reported at once, so that the node gets no new tasks. It is marked as lasting only after a delay, because the
manager then moves the node's tasks, and a Docker restart shouldn't cause that. After a lasting or recurring problem, the node
must stay healthy for a growing period before it reports recovery, so that tasks don't move back and forth.
"""

from __future__ import annotations

import msgspec

from stackd.engine.state.values import NodeCondition

LASTING_SECONDS = 15.0
"""Time after which a problem counts as lasting. It equals the heartbeat timeout. A Docker Engine with many containers restarts
in about ten seconds, and tasks still run elsewhere within 30 s, including detection, restart delay and startup.
"""

REST_FIRST_SECONDS = 10.0
REST_MAX_SECONDS = 300.0
"""Bounds of the time for which a node must stay healthy before it reports recovery. The time doubles with each relapse."""

RELAPSE_SECONDS = 600.0
"""A problem that occurs within this time after a recovery counts as a relapse."""


class Fitness:
    """The debounced health of a node. `condition` is the problem to report, or None if the node is healthy."""

    def __init__(self) -> None:
        self.trouble: NodeCondition | None = None
        self._looked_at: float | None = None
        self._sick_seconds = 0.0
        """Total duration of the current problem. It accumulates across short recoveries, so a flapping dockerd counts as
        down.
        """
        self._well_since: float | None = None
        self._recovered_at = float("-inf")
        self._rest_seconds = 0.0

    def look(self, found: NodeCondition | None, now: float) -> None:
        """Record the result of a health probe. `now` is monotonic time, in seconds."""
        passed = now - self._looked_at if self._looked_at is not None else 0.0
        self._looked_at = now
        if found is not None:
            self._suffer(found, now, passed)
        elif self.trouble is not None:
            self._recover(self.trouble, now)

    def _suffer(self, found: NodeCondition, now: float, passed: float) -> None:
        """Record a failed probe. All of `elapsed`, the time since the previous probe, counts as unhealthy."""
        if self.trouble is None:
            self._sick_seconds = 0.0
            is_relapse = now - self._recovered_at < RELAPSE_SECONDS
            self._rest_seconds = min(max(2 * self._rest_seconds, REST_FIRST_SECONDS), REST_MAX_SECONDS) if is_relapse else 0.0
        self._sick_seconds += passed
        self._well_since = None
        was_lasting = self.trouble is not None and self.trouble.lasting
        self.trouble = msgspec.structs.replace(found, lasting=was_lasting or self._sick_seconds >= LASTING_SECONDS)

    def _recover(self, trouble: NodeCondition, now: float) -> None:
        if self._well_since is None:
            self._well_since = now
            if trouble.lasting:
                self._rest_seconds = max(self._rest_seconds, REST_FIRST_SECONDS)
            told = f"recovering from: {trouble.reason}; must stay healthy for {self._rest_seconds:g} s"
            self.trouble = msgspec.structs.replace(trouble, reason=told)
        if now - self._well_since >= self._rest_seconds:
            self.trouble = None
            self._recovered_at = now
