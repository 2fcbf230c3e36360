"""Decides when a connection attempt to a removed backend counts as stuck (design/routes). No I/O."""

from __future__ import annotations

from collections.abc import Hashable, Iterable

GRACE_SECONDS = 2.0
"""Time in which a backend that is only draining has answered every SYN, even a retransmitted one."""


class RemovedBackends[Backend: Hashable]:
    """The backends that have recently left a load balancer's rules."""

    def __init__(self) -> None:
        self._due_at: dict[Backend, float] = {}

    def add(self, backends: Iterable[Backend], now: float) -> None:
        self._due_at.update(dict.fromkeys(backends, now + GRACE_SECONDS))

    def take_due(self, now: float) -> set[Backend]:
        """Return the backends whose grace period has ended, each only once."""
        due = {backend for backend, due_at in self._due_at.items() if due_at <= now}
        for backend in due:
            del self._due_at[backend]
        return due
