"""Checks that a slot never runs without the volume data that it wrote. It observes the hosts, not the store.

A task with a volume commits a row after it has run for a short time. When the slot next starts, on any host, its last row must
be present, unless the user or the service's settings allow a start without it. Two tasks of one slot must never use the same
volume at once.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import NamedTuple

from stackd.engine.state.model import Cluster, Event
from stackd.engine.state.status import Volume
from stackd.engine.state.store import Changes
from stackd.engine.state.view import TABLE_OF, View
from stackd.simulation.host import Container, FakeHost

WRITTEN_SECONDS = 1.0
"""Time after which a running task has committed a row, and the managers can have received its status."""


class _Place(NamedTuple):
    slot: str
    volume: str


class Data:
    """Checks the volume data on `hosts`.

    `findings` lists the violations. `found_again` counts starts with the slot's own data, and `given_up` counts approved starts
    without it.
    """

    def __init__(self, hosts: list[FakeHost]) -> None:
        self.findings: list[str] = []
        self.found_again = 0
        self.given_up = 0
        self._rows: dict[_Place, int] = {}
        self._on: dict[FakeHost, dict[_Place, int]] = defaultdict(dict)
        self._running: dict[tuple[str, _Place], Container] = {}
        self._left_behind: dict[tuple[str, _Place], frozenset[str]] = {}
        """Tasks that may still start or write to a released volume on an unreachable host, by host and slot volume."""
        self._is_kept = False
        for host in hosts:
            host.watchers.append(self._look)

    def observe(self, past: View, _present: View, changes: Changes) -> None:
        """Record released volumes, and whether the cluster's feature level supports volume tracking yet."""
        for row in changes.puts:
            if isinstance(row, Cluster):
                self._is_kept = row.feature_level >= Volume.needs_level
        if not any(isinstance(row, Event) and row.kind.startswith("volume.") for row in changes.puts):
            return
        held = {row.key: set(row.holders) for row in changes.puts if isinstance(row, Volume)}
        held |= {key: set() for table, key in changes.deletes if table == TABLE_OF[Volume]}
        for key, holders in held.items():
            if (before := past.volumes.get(key)) is None:
                continue
            for holder in set(before.holders) - holders:
                place = _Place(f"{holder.service}.{holder.slot}", before.name)
                self.given_up += self._rows.pop(place, None) is not None
                self._left_behind[before.hostname, place] = _tasks_of(past, holder.service, holder.slot)

    def _look(self, host: FakeHost, container: Container) -> None:
        for volume in container.volumes:
            place = _Place(container.slot, volume)
            if container.task_id in self._left_behind.get((host.hostname, place), ()):
                continue
            present, wanted = self._on[host].get(place), self._rows.get(place)
            at = f"{asyncio.get_running_loop().time():.1f} s: {container.task_id} ({container.slot}) starts on {host.hostname}"
            if wanted is not None and present != wanted:
                self.findings.append(f"{at} with row {present} of {volume}, where row {wanted} was committed")
            other = self._running.get((host.hostname, place))
            if other is not None and other.running and other is not container:
                self.findings.append(f"{at}, where {other.task_id} still uses {volume}")
            self.found_again += wanted is not None
            self._running[host.hostname, place] = container
            self._left_behind.pop((host.hostname, place), None)
            if self._is_kept:
                asyncio.get_running_loop().call_later(WRITTEN_SECONDS, self._commit, host, container, container.pid, place)

    def _commit(self, host: FakeHost, container: Container, pid: int, place: _Place) -> None:
        if container.running and container.pid == pid and (host.hostname, place) not in self._left_behind:
            self._rows[place] = self._on[host][place] = self._rows.get(place, 0) + 1


def _tasks_of(view: View, service: str, slot: int) -> frozenset[str]:
    row = view.service_named(service)
    return frozenset(task.id for task in view.tasks_of_service(row.id) if task.slot == slot) if row is not None else frozenset()
