"""Finds the paths that carry small packets, but not the largest ones that tasks send. No I/O.

Each round, a node sends each peer a `SizeProbe`. Every few rounds it makes an *attempt*, in which it also sends one that is
as large as a task's packet. A peer that misses it asks for smaller ones, and so learns the largest size that passes. A size is
always the MTU between the hosts that would lead to such a packet, which is what the cluster's `path_mtu` setting limits.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field

from msgspec.structs import replace

from stackd.base.records import Record
from stackd.engine.state.values import NarrowSender
from stackd.net.overlay.path_mtu import SIZES

ATTEMPT_INTERVAL_ROUNDS = 5
"""Rounds between two attempts while the result is known. Large probes in every round would cost 2 GB a month for each peer."""

FAILED_ATTEMPTS = 8
"""Number of attempts in a row whose largest probe must be lost, so that ordinary loss raises no alarm."""

LARGEST_SIZE = 9216


class SizeProbe(Record):
    """The content of a probe from the node at `host`, in the sender's `round`.

    - `full_size`: the size that the sender's tasks use, or 0 outside of an attempt.
    - `size`: the size to which this probe is padded, or 0.
    - `wants_from`: the smallest size that the sender wants in the next attempt, or 0 for only the full one.
    - `is_urgent`: the sender wants an attempt in every round.
    """

    host: str
    round: int
    full_size: int = 0
    size: int = 0
    wants_from: int = 0
    is_urgent: bool = False


@dataclass(slots=True)
class _Peer:
    """A peer's `last` probe, and the largest size that has `arrived` in each of its last attempts at `full_size`."""

    last: SizeProbe
    full_size: int = 0
    arrived: deque[int] = field(default_factory=lambda: deque(maxlen=FAILED_ATTEMPTS))

    @property
    def has_failed(self) -> bool:
        return bool(self.arrived) and self.arrived[-1] < self.full_size

    @property
    def is_narrow(self) -> bool:
        return len(self.arrived) == FAILED_ATTEMPTS and max(self.arrived) < self.full_size

    @property
    def wants_from(self) -> int:
        return max(self.arrived[-1], min(SIZES)) if self.has_failed else 0

    @property
    def is_undecided(self) -> bool:
        return not self.arrived or (self.has_failed and not self.is_narrow)


class SizeTracker:
    """Chooses the size probes that the node at `here` sends on one path, and judges those that arrive."""

    def __init__(self, here: str) -> None:
        self._here = here
        self._round = 0
        self._peers: dict[str, _Peer] = {}

    def record_round(self, hosts: Collection[str], arrived: Iterable[SizeProbe]) -> None:
        """Record the probes that have arrived from the peers at `hosts` since the last round."""
        self._round += 1
        self._peers = {host: peer for host, peer in self._peers.items() if host in hosts}
        largest: dict[str, int] = {}
        for probe in arrived:
            if probe.host not in hosts:
                continue
            peer = self._peers.setdefault(probe.host, _Peer(probe))
            peer.last = probe
            if not probe.full_size:
                continue
            if probe.full_size != peer.full_size:
                peer.full_size = probe.full_size
                peer.arrived.clear()
            largest[probe.host] = max(largest.get(probe.host, 0), probe.size)
        for host, size in largest.items():
            self._peers[host].arrived.append(size)

    def probes_for(self, host: str, full_size_of: Callable[[str], int]) -> Iterator[SizeProbe]:
        """Yield this round's probes for a peer. One that has sent none gets no large ones."""
        probe = SizeProbe(host=self._here, round=self._round)
        if (peer := self._peers.get(host)) is None:
            yield probe
            return
        probe = replace(probe, wants_from=peer.wants_from, is_urgent=peer.is_undecided)
        if peer.last.is_urgent or self._round % ATTEMPT_INTERVAL_ROUNDS == 0:
            probe = replace(probe, full_size=min(full_size_of(host), LARGEST_SIZE))
            smaller = [size for size in SIZES if 0 < peer.last.wants_from <= size < probe.full_size]
            yield from (replace(probe, size=size) for size in (probe.full_size, *smaller))
        peer.last = replace(peer.last, is_urgent=False)  # a peer that falls silent asks for nothing
        yield probe

    @property
    def narrow(self) -> tuple[NarrowSender, ...]:
        """Return the peers whose full-size probes don't arrive."""
        return tuple(
            NarrowSender(host=host, sent_bytes=peer.full_size, passing_bytes=max(peer.arrived))
            for host, peer in sorted(self._peers.items())
            if peer.is_narrow
        )
