"""Checks the cluster state and each state transition after every log entry of a simulation run.

A full check after every entry would cost more than the run itself. The checks therefore iterate only over the rows that the
entry changed, and can look up all others. A full check runs every few entries and at the end.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from stackd.base.ids import ServiceId
from stackd.engine.admit.inputs import Wake
from stackd.engine.state.dirty import slot_key
from stackd.engine.state.indexes.ledger import Ledger
from stackd.engine.state.model import Event, Row, Service, Task
from stackd.engine.state.model.outcomes import ServiceOutcome
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.store import Changes, Tables
from stackd.engine.state.view import TABLE_OF, View, buckets_of
from stackd.engine.step import Decision, step
from tests.support.simulator.health import HealthChecker
from tests.support.simulator.invariants import TemporalInvariants
from tests.support.simulator.rollback_targets import RollbackTargets
from tests.support.state_checks import check_state, check_transition
from tests.support.state_checks.outcomes import check_outcomes

FULL_CHECK_ENTRIES = 4
"""Number of Raft log entries between two invariant checks of the whole simulated cluster state. In between, only the changed
records are checked.
"""

_COUNTED_AS_A_WHOLE = ("nodes", "networks", "network_statuses", "endpoints", "guests")

FULL_RECONCILE_ENTRIES = 16
"""Number of Raft log entries between two checks that reconciling every service from scratch finds no work that the incremental
orchestrator missed.
"""

Observer = Callable[[View, View, Changes], None]
"""Callback for each Raft log entry in a simulation run. It receives the cluster state before and after the entry, and the
entry's changes.
"""


class _Rows(dict[str, Any]):
    """One table of the cluster state as it was before the current Raft log entry."""

    def values(self) -> Any:
        return iter(tuple(super().values()))


_UNUSED = Ledger()
"""Empty stand-in for the per-node totals of reserved resources in the simulator's copy of the previous cluster state. No
invariant check reads them there.
"""


class _PreviousView(View):
    """The cluster state before the current Raft log entry. It is updated incrementally, which is cheaper than copying it."""

    def __init__(self, start: View) -> None:
        self._buckets: dict[str, dict[str, None]] = {}
        self.now, self.index, self.version, self.event_seq = start.now, start.index, start.version, start.event_seq
        for name in TABLE_OF.values():
            setattr(self, name, _Rows())
            for row in getattr(start, name).values():
                self._put(row)

    @property
    def ledger(self) -> Ledger:
        return _UNUSED

    def keys(self, kind: type[Row], bucket: str) -> Iterable[str]:
        return tuple(self._buckets.get(bucket, ()))

    def apply(self, changes: Changes, present: View) -> None:
        """Apply the changes of one Raft log entry to this copy of the previous cluster state."""
        for row in changes.puts:
            self._put(row)
        for table, key in changes.deletes:
            self._reindex(key, getattr(self, table).pop(key, None), None)
        self.now, self.index = present.now, present.index
        self.version, self.event_seq = present.version, present.event_seq

    def _put(self, row: Row) -> None:
        table: _Rows = getattr(self, TABLE_OF[type(row)])
        self._reindex(row.key, table.get(row.key), row)
        table[row.key] = row

    def _reindex(self, key: str, before: Row | None, after: Row | None) -> None:
        for bucket in buckets_of(before) if before is not None else ():
            self._buckets[bucket].pop(key, None)
        for bucket in buckets_of(after) if after is not None else ():
            self._buckets.setdefault(bucket, {})[key] = None


class _FilteredTable:
    """A table of the cluster state that iterates only over selected rows, but can look up any row. It limits invariant checks
    to the rows that changed.
    """

    def __init__(self, rows: Any, keys: Iterable[str]) -> None:
        self._rows = rows
        self._keys = keys

    def get(self, key: str) -> Any:
        return self._rows.get(key)

    def values(self) -> Iterator[Any]:
        return iter([row for key in self._keys if (row := self._rows.get(key)) is not None])

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, key: str) -> bool:
        return key in self._rows


class _FilteredView(View):
    """The cluster state, restricted so that invariant checks iterate only over the given tasks and services. Tables that can
    only be checked as a whole, such as nodes and networks, iterate as empty. Lookups by key still find every row.
    """

    def __init__(self, view: View, tasks: Iterable[str], services: Iterable[str]) -> None:
        self.__dict__.update({name: getattr(view, name) for name in TABLE_OF.values()})
        self.tasks = _FilteredTable(view.tasks, tasks)
        self.statuses = _FilteredTable(view.statuses, tasks)
        self.services = _FilteredTable(view.services, services)
        self.rollouts = _FilteredTable(view.rollouts, services)
        for name in _COUNTED_AS_A_WHOLE:
            setattr(self, name, _FilteredTable(getattr(view, name), ()))
        self._view = view
        self.now, self.index, self.version, self.event_seq = view.now, view.index, view.version, view.event_seq

    def keys(self, kind: type[Row], bucket: str) -> Iterable[str]:
        return self._view.keys(kind, bucket)

    @property
    def ledger(self) -> Ledger:
        return self._view.ledger


class Checker:
    """Checks the cluster's invariants after each Raft log entry of a simulation run, on the first manager that applies it.

    `findings` lists the violations. `observers` are further checks that are called for each entry.
    """

    def __init__(self, start: View) -> None:
        self.findings: list[str] = []
        self.observers: list[Observer] = []
        self.observers.append(TemporalInvariants(self._report).observe)
        self.observers.append(RollbackTargets(self._report).observe)
        self.observers.append(HealthChecker(self._report).observe)
        self._past = _PreviousView(start)
        self._saw_missed_work = False
        self._has_deferred_work = False
        self._index = start.index

    def record_decision(self, decision: Decision) -> None:
        """Remember whether the step that makes the next Raft log entry has passed work on to a later step."""
        self._has_deferred_work = decision.rest is not None

    def check_entry(self, present: Tables, changes: Changes) -> None:
        """Check the invariants for a Raft log entry that was just applied to the cluster state `present`."""
        if changes.index <= self._index:
            return
        self._index = changes.index
        if changes.puts or changes.deletes:
            for finding in self._check(present, changes):
                self._report(finding)
            for observe in self.observers:
                observe(self._past, present, changes)
            self._past.apply(changes, present)

    def _report(self, finding: str) -> None:
        self.findings.append(f"entry {self._index}: {finding}")

    def _check(self, present: Tables, changes: Changes) -> list[str]:
        tasks, services = _changed_keys(self._past, present, changes)
        after = _FilteredView(present, tasks, services)
        found = check_transition(_FilteredView(self._past, tasks, services), after)
        found += check_state(present if changes.index % FULL_CHECK_ENTRIES == 0 else after)
        found += check_outcomes(present)
        return found + self._check_missed_work(present, changes.index)

    def _check_missed_work(self, present: Tables, index: int) -> list[str]:
        """Return descriptions of changes that the orchestrator should have made but hasn't, for two Raft log entries in a row.

        One entry is not enough, because the orchestrator may defer work to its next pass. If that pass defers work too, the
        first entry that doesn't is checked instead.
        """
        if index % FULL_RECONCILE_ENTRIES and not self._saw_missed_work:
            return []
        if self._saw_missed_work and self._has_deferred_work:
            return []
        found = find_missed_work(present)
        is_certain, self._saw_missed_work = self._saw_missed_work, bool(found) and not self._saw_missed_work
        return found if is_certain else []


def find_missed_work(view: Tables) -> list[str]:
    """Reconcile every service from scratch, and describe the changes that this would still make to the cluster state.

    There should be none, because each incremental pass of the orchestrator must leave nothing undone. Reworded status messages
    and garbage collection of unused specs and blobs are allowed.
    """
    if any(service.frozen for service in view.services.values()):
        return []
    everything = Wake(services=tuple(service.id for service in view.services.values()))
    decision = step(view, (everything,), view.now, random.Random(0))
    rows = [row for row in decision.transaction.puts if _is_substantive_change(view, row)] if decision.transaction else []
    statuses = (row for row in decision.transaction.puts if isinstance(row, TaskStatus)) if decision.transaction else ()
    if any(row.reason != view.status_of(row.id).reason for row in statuses):  # outcomes follow a pending task's stored reason
        rows = [row for row in rows if not isinstance(row, ServiceOutcome)]
    why = "; ".join([*decision.reasons.values()][:3])
    descriptions = [
        f"{type(row).__name__} {row.subject} {row.message}" if isinstance(row, Event) else repr(row)[:150] for row in rows
    ]
    return [f"left undone: {', '.join(descriptions[:5])} ({why})"] if rows else []


def _is_substantive_change(view: View, row: Row) -> bool:
    before = getattr(view, TABLE_OF[type(row)]).get(row.key)
    match row:
        case TaskStatus() if before is not None:
            return row.state is not before.state
        case Rollout() if before is not None:
            return bool(msgspec.structs.replace(row, message=before.message) != before)
        case Event():
            return row.kind != "task.unplaceable"
        case _:
            return True


def _changed_keys(past: View, present: View, changes: Changes) -> tuple[dict[str, None], dict[str, None]]:
    """Return the tasks that a log entry changes, and the services that it changes or that own those tasks."""
    tasks: dict[str, None] = {}
    services: dict[str, None] = {}
    for row in changes.puts:
        match row:
            case Task() | TaskStatus():
                tasks[row.id] = None
            case Service() | Rollout():
                services[row.key] = None
            case _:
                pass
    for table, key in changes.deletes:
        if table in ("tasks", "statuses"):
            tasks[key] = None
        elif table in ("services", "rollouts"):
            services[key] = None
    tasks.update(dict.fromkeys(_sharing_addresses(present, tasks)))
    services.update(dict.fromkeys(_services_of(past, present, tasks)))
    return tasks, services


def _sharing_addresses(view: View, tasks: Iterable[str]) -> Iterator[str]:
    """Yield the tasks that have an address of one of `tasks` in the same slot, as a member's successor does."""
    for task in filter(None, map(view.tasks.get, tasks)):
        if not task.attachments:
            continue
        for other in view.tasks_in_slots(task.service_id, {slot_key(task)}):
            if any(attachment in task.attachments for attachment in other.attachments):
                yield other.id


def _services_of(past: View, present: View, tasks: Iterable[str]) -> Iterator[ServiceId]:
    for task_id in tasks:
        if task := present.tasks.get(task_id) or past.tasks.get(task_id):
            yield task.service_id


def differing_tables(one: View, other: View) -> list[str]:
    """Return the names of the tables that differ between two states."""
    return [name for name in TABLE_OF.values() if _content(one, name) != _content(other, name)]


def _content(view: View, table: str) -> dict[str, Any]:
    return {row.key: row for row in getattr(view, table).values()}
