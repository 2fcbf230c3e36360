"""Debounces a node's health reports. Pure: probe results and times are arguments.

A problem is reported at once, so that the node gets no new tasks. It is marked as lasting only after a delay, because the
manager then moves the node's tasks, and a Docker restart shouldn't cause that. After a lasting or recurring problem, the node
must stay healthy for a growing period before it reports recovery, so that tasks don't move back and forth.
"""

from __future__ import annotations

import msgspec

from stackd.engine.state.values import NodeCondition

LASTING_SECONDS = 15.0
"""Time after which a node's health problem counts as lasting, so that the manager moves its tasks. It equals the heartbeat
timeout. A Docker Engine with many containers restarts in about ten seconds, and tasks still run elsewhere within 30 s,
including detection, restart delay and startup.
"""

RECOVERY_FIRST_SECONDS = 10.0
RECOVERY_MAX_SECONDS = 300.0
"""Bounds of the time for which a node must stay healthy before it reports recovery. The time doubles with each relapse."""

RELAPSE_SECONDS = 600.0
"""A health problem that occurs within this time after a node's recovery counts as a relapse, which lengthens the wait before
the next recovery is reported.
"""


class NodeHealth:
    """The debounced health of a node. `condition` is the problem to report, or None if the node is healthy."""

    def __init__(self) -> None:
        self.condition: NodeCondition | None = None
        self._probed_at: float | None = None
        self._unhealthy_seconds = 0.0
        """Total duration of the current problem. It accumulates across short recoveries, so a flapping dockerd counts as
        down.
        """
        self._healthy_since: float | None = None
        self._recovered_at = float("-inf")
        self._recovery_seconds = 0.0

    def record_probe(self, found: NodeCondition | None, now: float) -> None:
        """Record the result of a health probe. `now` is monotonic time, in seconds."""
        elapsed = now - self._probed_at if self._probed_at is not None else 0.0
        self._probed_at = now
        if found is not None:
            self._record_failure(found, now, elapsed)
        elif self.condition is not None:
            self._record_success(self.condition, now)

    def _record_failure(self, found: NodeCondition, now: float, elapsed: float) -> None:
        """Record a failed probe. All of `elapsed`, the time since the previous probe, counts as unhealthy."""
        if self.condition is None:
            self._unhealthy_seconds = 0.0
            is_relapse = now - self._recovered_at < RELAPSE_SECONDS
            self._recovery_seconds = (
                min(max(2 * self._recovery_seconds, RECOVERY_FIRST_SECONDS), RECOVERY_MAX_SECONDS) if is_relapse else 0.0
            )
        self._unhealthy_seconds += elapsed
        self._healthy_since = None
        was_lasting = self.condition is not None and self.condition.lasting
        self.condition = msgspec.structs.replace(found, lasting=was_lasting or self._unhealthy_seconds >= LASTING_SECONDS)

    def _record_success(self, condition: NodeCondition, now: float) -> None:
        if self._healthy_since is None:
            self._healthy_since = now
            if condition.lasting:
                self._recovery_seconds = max(self._recovery_seconds, RECOVERY_FIRST_SECONDS)
            reason = f"recovering from: {condition.reason}; the node must stay healthy for {self._recovery_seconds:g} s"
            self.condition = msgspec.structs.replace(condition, reason=reason)
        if now - self._healthy_since >= self._recovery_seconds:
            self.condition = None
            self._recovered_at = now
