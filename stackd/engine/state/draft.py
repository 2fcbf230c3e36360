"""A decision under way. It writes into the state itself, so that every table, index and account shows its writes to whoever
reads next, and takes them back at its end.

What differs from the state before is the transaction. Putting a record that equals the stored one writes nothing, so a stage
may state what should be without asking whether it already is. A savepoint undoes the writes of a stage that failed.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, TypeVar

from stackd.base.ids import Entropy, NodeId, RevisionId, ServiceId, new_id
from stackd.base.levels import FEATURE_LEVEL, lowered
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.state.model import Blob, Event, Row, SpecRow, Task
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.store import Tables, Transaction
from stackd.engine.state.values import SYSTEM, Principal
from stackd.engine.state.view import TABLE_OF, event_key

R = TypeVar("R")
T = TypeVar("T")

CHANGES_MAX = 2_000
"""Records one entry may change: about 10 ms of work, so that the loop stays responsive."""

BYTES_MAX = 700 * 1024
"""Estimated size of one entry: well under what consensus refuses (1 MiB), since sizes are estimated."""

FILLED_SHARE = 0.9
"""The part of an entry that new tasks may take: the rest is for what else comes of the same decision."""

ROW_BYTES = 250
"""Estimate for a record without content of its own: a task with its status, an event."""

_NONE = RevisionId("")

EVENTS_MAX = 1_000
"""Length of the ring of events."""


@dataclass(frozen=True, slots=True)
class Savepoint:
    """How far a draft had come."""

    writes: int
    event_seq: int
    changed: int
    size: int


@contextmanager
def drafting(state: Tables, now: Instant, entropy: Entropy) -> Iterator[Draft]:
    """Decide on top of `state`, which is the same again afterwards. Nobody else may read it meanwhile: nothing here awaits."""
    draft = Draft(state, now, entropy)
    try:
        yield draft
    finally:
        draft.take_back()


class Draft(Tables):
    """See the module. `now` is the cluster time of the decision, `next_version` what a client-visible record written now
    carries. Besides changes a draft gathers `wakeups`, reasons by key, and the services the entry had no room for: `more` have
    to be looked at again, `unfilled` only lack tasks or addresses. `opened` are the slots that have got their first task.
    `level` is what every manager can read (`base.levels`)."""

    def __init__(self, state: Tables, now: Instant, entropy: Entropy) -> None:
        vars(self).update(vars(state))  # its tables, its index and its accounts themselves
        self.next_version = state.version + 1
        self.now = now
        self.has_aged = now > state.now
        self.level = state.cluster.feature_level if state.cluster is not None else 1
        self.wakeups: dict[ServiceId, Instant] = {}
        self.reasons: dict[str, str] = {}
        self.more: dict[ServiceId, None] = {}
        self.unfilled: dict[ServiceId, None] = {}
        self.opened: set[tuple[ServiceId, int, NodeId]] = set()
        self._entropy = entropy
        self._undo: list[tuple[str, str, Row | None, bool]] = []
        self._former: dict[str, dict[str, Row | None]] = {name: {} for name in TABLE_OF.values()}
        self._changed = 0
        self._size = 0

    def new_id(self) -> str:
        return new_id(self._entropy)

    # Writing.

    def put(self, row: Row, reason: str = "") -> None:
        """Store `row`; nothing happens if it is stored already. `reason` says why, for plans and explanations. What some
        manager can't read yet is left out."""
        if self.level < FEATURE_LEVEL:
            if row.needs_level > self.level:
                return
            row = lowered(row, self.level)
        name, key = TABLE_OF[type(row)], row.key
        before = self.tables[name].get(key)
        if before == row:
            return
        self._note(name, key, before, ROW_BYTES if type(row) not in _HEAVY else _weight(row))
        self.write(name, key, row)
        if reason:
            self.reasons[key] = reason

    def delete(self, kind: type[Row], key: str) -> None:
        """Remove a row, if it is there."""
        name = TABLE_OF[kind]
        if (before := self.tables[name].get(key)) is not None:
            self._note(name, key, before, len(key))
            self.write(name, key, None)

    def event(
        self,
        kind: str,
        subject: str,
        message: str,
        *,
        stack: str = "",
        principal: Principal = SYSTEM,
        revision: RevisionId = _NONE,
    ) -> None:
        """Append to the ring of events, which keeps the latest. `revision` is the one that has caused it."""
        self.event_seq += 1
        self.put(
            Event(
                seq=self.event_seq,
                at=self.now,
                kind=kind,
                subject=subject,
                message=message,
                stack=stack,
                principal=principal,
                revision=revision,
            )
        )
        self.delete(Event, event_key(self.event_seq - EVENTS_MAX))

    def wake(self, at: Instant, service: ServiceId) -> None:
        """Look at the service again at `at`; the earliest wish counts."""
        if at > self.now:
            self.wakeups[service] = min(at, self.wakeups.get(service, at))

    # Limits.

    @property
    def full(self) -> bool:
        """Whether the entry has no room for more."""
        return self._changed >= CHANGES_MAX or self._size >= BYTES_MAX

    def budgeted(self, service: ServiceId, items: Iterable[T]) -> Iterator[T]:
        """`items`, as long as the entry has room; then the service is left for the next entry."""
        for item in items:
            if self.full:
                self.more[service] = None
                return
            yield item

    def filling(self, service: ServiceId, slots: Iterable[T]) -> Iterator[T]:
        """The empty `slots` of a service, as long as the entry has room for new tasks and for what else follows; then filling
        the others is left for the next entry."""
        for slot in slots:
            if self._changed >= FILLED_SHARE * CHANGES_MAX or self._size >= FILLED_SHARE * BYTES_MAX:
                self.unfilled[service] = None
                return
            yield slot

    def grow(self, size: int) -> bool:
        """Count `size` more bytes of a record that is written anyway; False, and nothing counted, if there is no room."""
        if self._size + size > BYTES_MAX:
            return False
        self._size += size
        return True

    # What has changed so far.

    def changed(self, kind: type[Row]) -> Set[str]:
        """The keys of the rows of a kind that this decision has written."""
        return self._former[TABLE_OF[kind]].keys()

    def former(self, kind: type[R], key: str) -> R | None:
        """The row as it was before this decision."""
        name = TABLE_OF[kind]  # type: ignore[index]  # the kinds of rows are a union
        former: dict[str, Any] = self._former[name]
        row: R | None = former[key] if key in former else self.tables[name].get(key)
        return row

    def changed_tasks(self) -> Set[str]:
        """The keys of the tasks of which this decision has written the row or the status."""
        return self.changed(Task) | self.changed(TaskStatus)

    # Undoing and finishing.

    def savepoint(self) -> Savepoint:
        return Savepoint(len(self._undo), self.event_seq, self._changed, self._size)

    def rollback(self, to: Savepoint) -> None:
        """Undo every write since `to`. Wake-ups stay: looking once too often does no harm."""
        while len(self._undo) > to.writes:
            name, key, before, is_first = self._undo.pop()
            if is_first:
                del self._former[name][key]
            self.write(name, key, before)
        self.event_seq = to.event_seq
        self._changed, self._size = to.changed, to.size

    def take_back(self) -> None:
        """Leave the state as it was before the decision."""
        for name, former in self._former.items():
            for key, before in former.items():
                self.write(name, key, before)

    def transaction(self) -> Transaction | None:
        """What has to be written, in the order of tables and keys; None if nothing has changed."""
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

    def _note(self, name: str, key: str, before: Row | None, weight: int) -> None:
        """Keep the present row of a key that is about to be written."""
        former = self._former[name]
        is_first = key not in former
        if is_first:
            former[key] = before
            self._changed += 1
            self._size += weight
        self._undo.append((name, key, before, is_first))


def _weight(row: Row) -> int:
    """About how many bytes a row with content adds to the entry."""
    return len(row.data) + ROW_BYTES if isinstance(row, Blob) else len(encode(row))


_HEAVY = frozenset({Blob, SpecRow})
