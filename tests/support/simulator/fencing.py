"""Checks that a replica which must never run twice (a fenced replica) doesn't run on two simulated hosts at once. It observes
the hosts, not the managers' records.

The orchestrator decides when a lost task has certainly stopped, and the other invariant checks rely on that same logic. This
check is independent of it: whenever a process starts in a fenced slot, no process of that slot may be running on another host.
"""

from __future__ import annotations

import asyncio

from stackd.base.ids import ServiceId
from stackd.engine.state.model import Service
from stackd.engine.state.store import Changes
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceSettings, UpdateOrder
from tests.support.simulator.host import Container, FakeHost, FencedSlot

STOP_GRACE_SECONDS = 15.0
"""Time that a simulated host gets to stop a task that must never run twice, after its agent and Docker Engine are both back.

A host cannot stop anything without both. The time covers the delay before a stop is retried, and the slowest image's stop.
"""


class FencingChecker:
    """Checks that no fenced (at-most-once) replica runs on two of `hosts` at the same time.

    `findings` lists the violations; `handed_on` counts replica slots that moved to another host.
    """

    def __init__(self, hosts: list[FakeHost]) -> None:
        self.findings: list[str] = []
        self.handed_on = 0
        self._last: dict[FencedSlot, list[tuple[FakeHost, Container]]] = {}
        self._overlapping: set[ServiceId] = set()
        for host in hosts:
            host.watchers.append(self._check_start)

    def observe(self, _past: View, _present: View, changes: Changes) -> None:
        """Record the services that use start-first order, to exempt them from the check that a replica never runs on two hosts:
        their old and new tasks overlap on purpose.
        """
        for row in changes.puts:
            if isinstance(row, Service) and _uses_start_first(row.settings):
                self._overlapping.add(row.id)

    def _check_start(self, host: FakeHost, container: Container) -> None:
        slot = container.fenced
        if slot is None or slot.service_id in self._overlapping:
            return
        before = self._last.get(slot, [])
        others = [(other_host, other) for other_host, other in before if other.running and other_host is not host]
        for other_host, other in others:
            if other_host.operational_seconds >= STOP_GRACE_SECONDS:
                at = asyncio.get_running_loop().time()
                self.findings.append(
                    f"{at:.1f} s: {container.task_id} starts on {host.hostname} in slot {slot.number} of {slot.service_id}, "
                    f"where {other.task_id} is running on {other_host.hostname}"
                )
        self.handed_on += bool(before) and before[-1][0] is not host
        self._last[slot] = [*others, (host, container)]


def _uses_start_first(settings: ServiceSettings) -> bool:
    return UpdateOrder.START_FIRST in (settings.update.order, settings.rollback.order)
