"""Checks that a simulated replica never runs without the volume data that it wrote. It observes the hosts, not the managers'
records.

A task with a volume writes a numbered row after it has run for a short time. When the replica next starts, on any host, its
last row must be present, unless the user or the service's settings allow a start without it. Two tasks of one replica must
never use the same volume at once.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import NamedTuple

from stackd.engine.state.model import Event
from stackd.engine.state.status import Volume
from stackd.engine.state.store import Changes
from stackd.engine.state.view import TABLE_OF, View
from tests.support.simulator.host import Container, FakeHost

WRITTEN_SECONDS = 1.0
"""Time after which a simulated task has written data to its volume, and the managers can have received its status."""


class _SlotVolume(NamedTuple):
    slot: str
    volume: str


class VolumeDataChecker:
    """Checks that each replica starts on the simulated host that has its volume data.

    `findings` lists the violations. `found_again` counts starts with the replica's own data, and `given_up` counts approved
    starts without it.
    """

    def __init__(self, hosts: list[FakeHost]) -> None:
        self.findings: list[str] = []
        self.found_again = 0
        self.given_up = 0
        self._rows: dict[_SlotVolume, int] = {}
        self._rows_by_host: dict[FakeHost, dict[_SlotVolume, int]] = defaultdict(dict)
        self._running: dict[tuple[str, _SlotVolume], Container] = {}
        self._left_behind: dict[tuple[str, _SlotVolume], frozenset[str]] = {}
        """Tasks that may still start or write on an unreachable host after their replica was allowed to move on without its
        volume, by host, replica and volume. The data check ignores them.
        """
        self._hosts = hosts
        for host in hosts:
            host.watchers.append(self._check_start)

    def turn_off(self) -> None:
        """Stop watching the hosts. Without calls of `observe`, a start that a user has allowed would be a finding."""
        for host in self._hosts:
            host.watchers.remove(self._check_start)

    def observe(self, past: View, present: View, changes: Changes) -> None:
        """Note from a Raft log entry which replicas may now start without their volume data."""
        if not any(isinstance(row, Event) and row.kind.startswith("volume.") for row in changes.puts):
            return
        held = {row.key: set(row.holders) for row in changes.puts if isinstance(row, Volume)}
        held |= {key: set() for table, key in changes.deletes if table == TABLE_OF[Volume]}
        for key, holders in held.items():
            if (before := past.volumes.get(key)) is None:
                continue
            for holder in set(before.holders) - holders:
                slot_volume = _SlotVolume(f"{holder.service}.{holder.slot}", before.name)
                self.given_up += self._rows.pop(slot_volume, None) is not None
                self._left_behind[before.hostname, slot_volume] = _tasks_of(past, holder.service, holder.slot)

    def _check_start(self, host: FakeHost, container: Container) -> None:
        for volume in container.volumes:
            slot_volume = _SlotVolume(container.slot, volume)
            if container.task_id in self._left_behind.get((host.hostname, slot_volume), ()):
                continue
            present, expected = self._rows_by_host[host].get(slot_volume), self._rows.get(slot_volume)
            at = f"{asyncio.get_running_loop().time():.1f} s: {container.task_id} ({container.slot}) starts on {host.hostname}"
            if expected is not None and present != expected:
                self.findings.append(f"{at} with row {present} of {volume}, where row {expected} was committed")
            other = self._running.get((host.hostname, slot_volume))
            if other is not None and other.running and other is not container:
                self.findings.append(f"{at}, where {other.task_id} still uses {volume}")
            self.found_again += expected is not None
            self._running[host.hostname, slot_volume] = container
            self._left_behind.pop((host.hostname, slot_volume), None)
            asyncio.get_running_loop().call_later(WRITTEN_SECONDS, self._commit, host, container, container.pid, slot_volume)

    def _commit(self, host: FakeHost, container: Container, pid: int, slot_volume: _SlotVolume) -> None:
        if container.running and container.pid == pid and (host.hostname, slot_volume) not in self._left_behind:
            self._rows[slot_volume] = self._rows_by_host[host][slot_volume] = self._rows.get(slot_volume, 0) + 1


def _tasks_of(view: View, service: str, slot: int) -> frozenset[str]:
    """Return the tasks of a replica, including those of earlier services of that name that are still being removed."""
    rows = (row for row in view.services.values() if row.name == service)
    return frozenset(task.id for row in rows for task in view.tasks_of_service(row.id) if task.slot == slot)
