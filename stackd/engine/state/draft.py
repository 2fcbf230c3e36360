"""The draft: the cluster state with the uncommitted writes of the engine step in progress.

A draft writes directly into the state, so that all tables and indexes show its writes to later stages, and undoes them at the
end. The difference from the original state is the transaction. Putting an unchanged record writes nothing, so stages need not
check first. A savepoint undoes the writes of a failed stage.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar

from stackd.base.ids import Entropy, NodeId, RevisionId, ServiceId, new_id
from stackd.base.levels import FEATURE_LEVEL, downgrade
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.state import audit
from stackd.engine.state.model import AUDIT_LEVEL, AuditEntry, Blob, Event, Row, SpecRow, Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.store import Tables, Transaction
from stackd.engine.state.values import SYSTEM, Principal
from stackd.engine.state.view import TABLE_OF, event_key

R = TypeVar("R")
T = TypeVar("T")

CHANGES_MAX = 2_000
"""Maximum number of records changed by one log entry: about 10 ms of work, which keeps the event loop responsive."""

BYTES_MAX = 700 * 1024
"""Maximum estimated size of one log entry. It is well below Raft's limit of 1 MiB, because sizes are only estimated."""

FILLED_SHARE = 0.9
"""Fraction of a log entry that new tasks may use. The rest is reserved for the engine step's other changes."""

ROW_BYTES = 250
"""Estimated size in bytes of a record without a payload, such as a task with its status or an event."""

_NONE = RevisionId("")

EVENTS_MAX = 1_000
"""Number of events kept in the ring buffer."""


@dataclass(frozen=True, slots=True)
class Savepoint:
    """A position in the undo log of uncommitted state changes, to which they can be rolled back."""

    writes: int
    event_seq: int
    changed: int
    size: int


@contextmanager
def drafting(state: Tables, now: Instant, entropy: Entropy) -> Iterator[Draft]:
    """Yield a `Draft` that collects uncommitted writes on top of `state`, and restore `state` on exit.

    Nothing else may read the state in the meantime, so the body must not await.
    """
    draft = Draft(state, now, entropy)
    try:
        yield draft
    finally:
        draft.undo_all()


class Draft(Tables):
    """The cluster state plus the uncommitted writes of one engine step.

    - `now`: the cluster time of the decision.
    - `next_version`: the version for client-visible records written in this decision.
    - `wakeups`, `reasons`: the requested timers by service, and the reasons for changes by record key.
    - `more`, `unfilled`: services that did not fit into the log entry. The former need another pass; the latter only lack tasks
      or addresses.
    - `opened`: the slots that got their first task.
    - `level`: the feature level that all managers support (`base.levels`).
    - `actor`: the principal whose command is being admitted, or SYSTEM.
    """

    def __init__(self, state: Tables, now: Instant, entropy: Entropy) -> None:
        vars(self).update(vars(state))  # share the state's tables, index and ledger instead of copying them
        self.next_version = state.version + 1
        self.now = now
        self.time_advanced = now > state.now
        self.level = state.cluster.feature_level if state.cluster is not None else 1
        self.wakeups: dict[ServiceId, Instant] = {}
        self.reasons: dict[str, str] = {}
        self.more: dict[ServiceId, None] = {}
        self.unfilled: dict[ServiceId, None] = {}
        self.opened: set[tuple[ServiceId, int, NodeId]] = set()
        self.actor = SYSTEM
        self._audit_expired = False
        self._entropy = entropy
        self._undo: list[tuple[str, str, Row | None, bool]] = []
        self._former: dict[str, dict[str, Row | None]] = {name: {} for name in TABLE_OF.values()}
        self._changed = 0
        self._size = 0

    def new_id(self) -> str:
        return new_id(self._entropy)

    # Writes.

    def put(self, row: Row, reason: str = "") -> None:
        """Store `row` unless it is unchanged, leaving out anything above the cluster's feature level.

        `reason` explains the change in plans.
        """
        if self.level < FEATURE_LEVEL:
            if row.needs_level > self.level:
                return
            row = downgrade(row, self.level)
        name, key = TABLE_OF[type(row)], row.key
        before = self.tables[name].get(key)
        if before == row:
            return
        encode(row)  # a row that cannot be stored must fail the input or service that wrote it, not the whole decision
        self._save_for_undo(name, key, before, ROW_BYTES if type(row) not in _PAYLOAD_TYPES else _estimated_size(row))
        self.write(name, key, row)
        if reason:
            self.reasons[key] = reason

    def delete(self, kind: type[Row], key: str) -> None:
        """Delete a row if it exists."""
        name = TABLE_OF[kind]
        if (before := self.tables[name].get(key)) is not None:
            self._save_for_undo(name, key, before, len(key))
            self.write(name, key, None)

    def event(
        self,
        kind: str,
        subject: str,
        message: str,
        *,
        stack: str = "",
        principal: Principal | None = None,
        revision: RevisionId = _NONE,
    ) -> None:
        """Append an event to the ring buffer. `principal` defaults to `actor`, and `revision` is the revision that caused it.

        An audit event that leaves the ring buffer moves to the audit log.
        """
        self.event_seq += 1
        self.put(
            Event(
                seq=self.event_seq,
                at=self.now,
                kind=kind,
                subject=subject,
                message=message,
                stack=stack,
                principal=principal or self.actor,
                revision=revision,
            )
        )
        if (oldest := self.events.get(event_key(self.event_seq - EVENTS_MAX))) is None:
            return
        self.delete(Event, oldest.key)
        if self.level < AUDIT_LEVEL:
            return
        if not self._audit_expired:
            self._audit_expired = True
            audit.expire(self, self)
        audit.archive(self, self, oldest)

    def wake(self, at: Instant, service: ServiceId) -> None:
        """Schedule the service to be reconciled again at `at`. The earliest requested time wins."""
        if at > self.now:
            self.wakeups[service] = min(at, self.wakeups.get(service, at))

    # Size limits of the log entry.

    @property
    def full(self) -> bool:
        """Return True if the Raft log entry being built has reached its record or size limit."""
        return self._changed >= CHANGES_MAX or self._size >= BYTES_MAX

    def budgeted(self, service: ServiceId, items: Iterable[T]) -> Iterator[T]:
        """Yield `items` until the Raft log entry being built is full, then defer the service's remaining work to the next
        entry.
        """
        for item in items:
            if self.full:
                self.more[service] = None
                return
            yield item

    def filling(self, service: ServiceId, slots: Iterable[T]) -> Iterator[T]:
        """Yield a service's empty `slots` while the Raft log entry being built has room for new tasks, and defer the rest."""
        for slot in slots:
            if self._changed >= FILLED_SHARE * CHANGES_MAX or self._size >= FILLED_SHARE * BYTES_MAX:
                self.unfilled[service] = None
                return
            yield slot

    def grow(self, size: int) -> bool:
        """Add `size` bytes to the log entry's estimated size. Return False and add nothing if they do not fit."""
        if self._size + size > BYTES_MAX:
            return False
        self._size += size
        return True

    # Changes made so far.

    def changed(self, kind: type[Row]) -> Set[str]:
        """Return the keys of the rows of one type that the current engine step has written."""
        return self._former[TABLE_OF[kind]].keys()

    def former(self, kind: type[R], key: str) -> R | None:
        """Return a row as it was before the current engine step, or None."""
        name = TABLE_OF[kind]  # type: ignore[index]  # Row is a union type
        former: dict[str, Any] = self._former[name]
        row: R | None = former[key] if key in former else self.tables[name].get(key)
        return row

    def changed_tasks(self) -> Set[str]:
        """Return the IDs of the tasks whose record or status the current engine step has written."""
        return self.changed(Task) | self.changed(TaskStatus)

    def overwritten_since(self, savepoint: Savepoint) -> Iterator[Row]:
        """Yield the previous value of each row that was changed or deleted after `savepoint`, in the order of the writes."""
        return (before for _, _, before, _ in self._undo[savepoint.writes :] if before is not None)

    # Rollback and completion.

    def savepoint(self) -> Savepoint:
        return Savepoint(len(self._undo), self.event_seq, self._changed, self._size)

    def rollback(self, to: Savepoint) -> None:
        """Undo all writes since the savepoint `to`. Wake-ups are kept, because an extra pass is harmless."""
        while len(self._undo) > to.writes:
            name, key, before, is_first = self._undo.pop()
            if is_first:
                del self._former[name][key]
            self.write(name, key, before)
        self.event_seq = to.event_seq
        self._changed, self._size = to.changed, to.size

    def undo_all(self) -> None:
        """Undo all uncommitted writes, restoring the state to what it was before the engine step."""
        for name, former in self._former.items():
            for key, before in former.items():
                self.write(name, key, before)

    def transaction(self) -> Transaction | None:
        """Return the uncommitted changes as a transaction, ordered by table and key, or None if nothing changed."""
        puts: list[Row] = []
        deletes: list[tuple[str, str]] = []
        for name, former in self._former.items():
            table = self.tables[name]
            for key, before in former.items():
                row = table.get(key)
                if row is None and before is not None:
                    deletes.append((name, key))
                elif row is not None and row != before:
                    puts.append(row)
        if not puts and not deletes:
            return None
        return Transaction(now=self.now, puts=tuple(puts), deletes=tuple(deletes))

    def _save_for_undo(self, name: str, key: str, before: Row | None, weight: int) -> None:
        """Save a row's current value in the undo log before it is overwritten."""
        former = self._former[name]
        is_first = key not in former
        if is_first:
            former[key] = before
            self._changed += 1
            self._size += weight
        self._undo.append((name, key, before, is_first))


def _estimated_size(row: Row) -> int:
    """Estimate how many bytes a blob, spec or audit entry adds to the log entry."""
    return len(row.data) + ROW_BYTES if isinstance(row, Blob) else len(encode(row))


_PAYLOAD_TYPES = frozenset({Blob, SpecRow, AuditEntry})
