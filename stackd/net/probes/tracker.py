"""Decides from which nodes no probes arrive on one path. No I/O.

Time is counted in the receiver's own rounds, so a receiver that was paused doesn't blame the senders.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from types import MappingProxyType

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

FLAPPING_ROUNDS = 150
"""A path is flapping if it recovers from an outage within this many rounds of its last recovery."""

STEADY_ROUNDS = 15
"""Number of rounds for which a flapping path is still reported after its recovery."""


@dataclass(slots=True)
class _Outages:
    """A peer's own count of its rounds in its last probe, and the rounds of this node that concern its last outage."""

    its_round: int
    recovered_in: int | None = None
    reported_until: int = 0


class PathTracker:
    """Counts, for each peer, the rounds since its last probe arrived on one path."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._rounds = 0
        self._missed: dict[str, int] = {}
        self._outages: dict[str, _Outages] = {}
        self._is_reported = False

    def record_round(
        self, peers: Collection[str], heard: Collection[str], their_rounds: Mapping[str, int] = MappingProxyType({})
    ) -> None:
        """Record a round in which probes were expected from `peers`, and those of `heard` arrived. `their_rounds` has the
        number of the round in which each was sent, if it is known.
        """
        self._rounds += 1
        self._outages = {peer: outages for peer, outages in self._outages.items() if peer in peers}
        for peer, its_round in their_rounds.items():
            if peer in peers:
                self._record_arrival(peer, its_round)
        self._missed = {peer: 0 if peer in heard else self._missed.get(peer, 0) + 1 for peer in peers}
        has_heard_all = self._rounds >= _FIRST_REPORT_ROUNDS and all(count < self._rounds for count in self._missed.values())
        self._is_reported |= has_heard_all or self._rounds >= SILENT_ROUNDS

    def _record_arrival(self, peer: str, its_round: int) -> None:
        """Notice the end of an outage: the peer has gone on sending, so its daemon was neither stopped nor paused."""
        outages = self._outages.setdefault(peer, _Outages(its_round))
        lost = its_round - outages.its_round - 1
        outages.its_round = its_round
        if lost < SILENT_ROUNDS or not self._is_silent(peer):
            return
        if outages.recovered_in is not None and self._rounds - outages.recovered_in <= FLAPPING_ROUNDS:
            outages.reported_until = self._rounds + STEADY_ROUNDS
        outages.recovered_in = self._rounds

    def _is_silent(self, peer: str) -> bool:
        outages = self._outages.get(peer)
        is_flapping = outages is not None and self._rounds < outages.reported_until
        return is_flapping or self._missed.get(peer, 0) >= SILENT_ROUNDS

    @property
    def report(self) -> PathReport | None:
        """Return the result of the probes on this path, or None while it is too early to tell."""
        if not self._is_reported:
            return None
        silent = tuple(sorted(filter(self._is_silent, self._missed)))
        recovering = tuple(peer for peer in silent if self._missed[peer] < SILENT_ROUNDS)
        return PathReport(path=self._path, silent=silent, recovering=recovering)
