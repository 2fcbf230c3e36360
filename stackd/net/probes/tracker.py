"""Decides from which nodes no probes arrive on one path. No I/O.

Time is counted in the receiver's own rounds, so a receiver that was paused doesn't blame the senders.
"""

from __future__ import annotations

from collections.abc import Collection

from stackd.engine.state.values import PathReport

ROUND_SECONDS = 2.0

SILENT_ROUNDS = 9
"""Number of rounds without a probe after which the sender is reported. They take longer than the heartbeat timeout, so that a
node that has crashed is down before its silence is taken for a blocked path.
"""

_FIRST_REPORT_ROUNDS = 3
"""Minimum number of rounds before a path is reported. Managers take a report to mean that the node sends on that path, so its
peers must have had time to notice.
"""


class PathTracker:
    """Counts, for each peer, the rounds since its last probe arrived on one path."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._rounds = 0
        self._missed: dict[str, int] = {}
        self._is_reported = False

    def record_round(self, peers: Collection[str], heard: Collection[str]) -> None:
        """Record a round in which probes were expected from `peers`, and those of `heard` arrived."""
        self._rounds += 1
        self._missed = {peer: 0 if peer in heard else self._missed.get(peer, 0) + 1 for peer in peers}
        has_heard_all = self._rounds >= _FIRST_REPORT_ROUNDS and all(count < self._rounds for count in self._missed.values())
        self._is_reported |= has_heard_all or self._rounds >= SILENT_ROUNDS

    @property
    def report(self) -> PathReport | None:
        """Return the result of the probes on this path, or None while it is too early to tell."""
        silent = tuple(sorted(peer for peer, count in self._missed.items() if count >= SILENT_ROUNDS))
        return PathReport(path=self._path, silent=silent) if self._is_reported else None
