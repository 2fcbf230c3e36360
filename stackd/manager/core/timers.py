"""Times at which services must be reconciled again. Timers do not fire by themselves: the loop that changes the cluster state
polls for those that are due.
"""

from __future__ import annotations

import heapq

from stackd.base.ids import ServiceId
from stackd.base.time import Instant


class Timers:
    """Heap of the earliest time at which each service must be reconciled again. Heap entries that an earlier time has
    superseded are skipped.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[Instant, ServiceId]] = []
        self._earliest: dict[ServiceId, Instant] = {}

    def add(self, at: Instant, service: ServiceId) -> None:
        known = self._earliest.get(service)
        if known is None or at < known:
            self._earliest[service] = at
            heapq.heappush(self._heap, (at, service))

    def next_at(self) -> Instant | None:
        """Return the earliest pending wake-up time, or None."""
        while self._heap and self._earliest.get(self._heap[0][1]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else None

    def take_due(self, now: Instant) -> tuple[ServiceId, ...]:
        """Return the services whose time to be reconciled again has come, earliest first, and remove their timers."""
        due: list[ServiceId] = []
        while (at := self.next_at()) is not None and at <= now:
            _, service = heapq.heappop(self._heap)
            del self._earliest[service]
            due.append(service)
        return tuple(due)

    def clear(self) -> None:
        self._heap.clear()
        self._earliest.clear()
