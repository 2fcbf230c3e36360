"""A view of the state that records what a function reads, so that `memo` can tell when the function's result is outdated.

A read is identified by a hash of what was read. Two reads with the same hash only cause a needless recomputation.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Iterable, Mapping, Set
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from stackd.base.ids import ServiceId
from stackd.base.time import Instant
from stackd.engine.state.indexes.containers import Rows
from stackd.engine.state.indexes.ledger import Ledger
from stackd.engine.state.indexes.run_outcomes import RunOutcome
from stackd.engine.state.model import Row, Service
from stackd.engine.state.view import TABLE_OF, View


def reads_affected_by(table: str, key: str, buckets: Iterable[str]) -> tuple[int, ...]:
    """Return the reads that a change of one record affects. `buckets` are the index buckets that it has entered or left."""
    return hash(table), hash((table, key)), *map(hash, buckets)


class Reads(NamedTuple):
    """The reads of one call, and the cluster times (`since` <= time < `until`) at which it would have the same result."""

    hashes: array[int]
    since: int
    until: int


class TrackingView(View):
    """A view that passes every read on to `view`, and records it.

    A call that reads something for which no changes are recorded, such as `version`, has a result that is never valid again.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self._hashes: set[int] = set()
        self._since, self._until = 0, sys.maxsize
        vars(self).update({name: _TrackingRows(name, getattr(view, name), self._hashes) for name in TABLE_OF.values()})

    def take_reads(self) -> Reads:
        """Return the reads since the last call of this method."""
        reads = Reads(array("q", self._hashes), self._since, self._until)
        self._hashes.clear()
        self._since, self._until = 0, sys.maxsize
        return reads

    def keys(self, kind: type[Row], bucket: str) -> Iterable[str]:
        self._hashes.add(hash(bucket))
        return self._view.keys(kind, bucket)

    def has_passed(self, at: Instant) -> bool:
        if has_passed := self._view.has_passed(at):
            self._since = max(self._since, at)
        else:
            self._until = min(self._until, at)
        return has_passed

    @property
    def ledger(self) -> Ledger:
        return cast(Ledger, _TrackingLedger(self, self._view.ledger))

    def expire(self) -> None:
        """Make the result of the current call invalid at all later calls."""
        self._until = 0

    def __getattr__(self, name: str) -> Any:
        if name not in ("now", "index", "version", "event_seq"):
            raise AttributeError(name)
        self.expire()
        return getattr(self._view, name)


class _TrackingRows:
    """A table that adds its reads to `hashes`. A scan depends on all records, and a lookup on one, even if that is missing."""

    def __init__(self, name: str, rows: Rows[Row], hashes: set[int]) -> None:
        self._name = name
        self._rows = rows
        self._add = hashes.add

    def get(self, key: str) -> Row | None:
        self._add(hash((self._name, key)))
        return self._rows.get(key)

    def values(self) -> Iterable[Row]:
        self._add(hash(self._name))
        return self._rows.values()

    def __len__(self) -> int:
        self._add(hash(self._name))
        return len(self._rows)

    def __contains__(self, key: str) -> bool:
        return self.get(key) is not None


class _TrackingLedger:
    """A ledger whose totals for one service count as reads of that service's tasks. Other totals aren't tracked."""

    def __init__(self, view: TrackingView, ledger: Ledger) -> None:
        self._view = view
        self._ledger = ledger
        self.running = SimpleNamespace(count=lambda service: self._for_service(service).running.count(service))
        self.run_outcomes = SimpleNamespace(slots=self._run_slots)

    def live_tasks_by_node(self, service: ServiceId) -> Mapping[str, int]:
        return self._for_service(service).live_tasks_by_node(service)

    def _run_slots(self, service: Service, outcome: RunOutcome) -> Set[str]:
        return self._for_service(service.id).run_outcomes.slots(service, outcome)

    def _for_service(self, service: ServiceId) -> Ledger:
        """Record reads of a service's tasks and their statuses, and return the real ledger."""
        for task in self._view.each_task_of_service(service):
            self._view.statuses.get(task.id)
        return self._ledger

    def __getattr__(self, name: str) -> Any:
        self._view.expire()
        return getattr(self._ledger, name)
