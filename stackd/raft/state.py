"""The state derived from a sequence of WAL records: last position, term, vote, commit index and snapshot. No I/O.

The WAL writer and recovery apply records through the same class, so a record that recovery would reject is never written.
"""

from __future__ import annotations

from bisect import bisect_right
from dataclasses import dataclass, field
from typing import assert_never

from stackd.base.records import Record as StoredRecord
from stackd.base.records import decoder, encode
from stackd.raft.frame import FileRecord, Kind


@dataclass(frozen=True, slots=True, order=True)
class EntryPosition:
    """The index and term of a log entry. The position before the first entry is (0, 0)."""

    index: int = 0
    term: int = 0


class _Opening(StoredRecord):
    """The Raft state saved in the first record of each WAL segment. It summarizes all earlier segments, so that they can be
    deleted.
    """

    term: int
    vote: str
    commit: int
    terms: tuple[tuple[int, int], ...]
    """The (index, term) of the snapshot, followed by that of the first entry of each later term."""


_decode_opening = decoder(_Opening).decode


@dataclass(slots=True)
class LogState:
    """The Raft state that results from replaying WAL records: the last entry's and the snapshot's positions, the commit index,
    and the member's current term and vote.
    """

    last: EntryPosition = EntryPosition()
    snapshot: EntryPosition = EntryPosition()
    term: int = 0
    vote: str = ""
    commit: int = 0
    _terms: list[EntryPosition] = field(default_factory=lambda: [EntryPosition()])
    """Positions of the snapshot and of the first entry of each later term. Grows with elections, not with entries."""

    @classmethod
    def from_start_record(cls, start: FileRecord) -> LogState:
        """Return the Raft state (term, vote, commit index and log positions) saved in a WAL segment's first record, which
        summarizes all earlier segments.
        """
        opening = _decode_opening(start.body)
        terms = [EntryPosition(index, term) for index, term in opening.terms]
        if not terms:
            raise ValueError("the START record has no snapshot position")
        return cls(EntryPosition(start.index, start.term), terms[0], opening.term, opening.vote, opening.commit, terms)

    def start_record(self) -> FileRecord:
        """Return the START record that opens the next WAL segment and summarizes the log state so far."""
        terms = tuple((start.index, start.term) for start in self._terms)
        body = _Opening(term=self.term, vote=self.vote, commit=self.commit, terms=terms)
        return FileRecord(Kind.START, self.last.index, self.last.term, encode(body))

    def copy(self) -> LogState:
        return LogState(self.last, self.snapshot, self.term, self.vote, self.commit, self._terms.copy())

    def term_of(self, index: int) -> int:
        """Return the term of the entry at `index`. Raises ValueError if the index is outside the log."""
        if not self._terms[0].index <= index <= self.last.index:
            raise ValueError(f"entry {index} is not in the log")
        return self._terms[bisect_right(self._terms, index, key=lambda start: start.index) - 1].term

    def apply(self, record: FileRecord) -> None:
        """Apply the next WAL record. Raises ValueError if it is inconsistent with the current state."""
        match record.kind:
            case Kind.ENTRY | Kind.MEMBERS:
                self._apply_entry(record.index, record.term)
            case Kind.TRUNCATE:
                self._apply_truncation(record.index)
            case Kind.VOTE:
                if record.term < self.term:
                    raise ValueError(f"the term decreases from {self.term} to {record.term}")
                self.term, self.vote = record.term, record.body.decode()
            case Kind.COMMIT:
                if record.index > self.last.index:
                    raise ValueError(f"entry {record.index} is committed, but the log ends at {self.last.index}")
                self.commit = max(self.commit, record.index)
            case Kind.SNAPSHOT:
                self._apply_snapshot(EntryPosition(record.index, record.term))
            case Kind.START:
                if record != self.start_record():
                    raise ValueError("the segment's START record does not match the previous segment")
            case Kind.CHUNK | Kind.END:
                raise ValueError("unexpected snapshot record in the log")
            case _:
                assert_never(record.kind)

    def _apply_entry(self, index: int, term: int) -> None:
        if index != self.last.index + 1 or term < self.last.term:
            raise ValueError(f"entry {index} of term {term} cannot follow entry {self.last.index} of term {self.last.term}")
        if term != self.last.term:
            self._terms.append(EntryPosition(index, term))
        self.last = EntryPosition(index, term)

    def _apply_truncation(self, index: int) -> None:
        if not self.commit < index <= self.last.index:
            raise ValueError(
                f"cannot truncate the log at entry {index}: commit index is {self.commit}, last index is {self.last.index}"
            )
        self.last = EntryPosition(index - 1, self.term_of(index - 1))
        while self._terms[-1].index > self.last.index:
            self._terms.pop()

    def _apply_snapshot(self, position: EntryPosition) -> None:
        if position.index < self.snapshot.index:
            raise ValueError(f"the snapshot index decreases from {self.snapshot.index} to {position.index}")
        if position.index <= self.last.index and self.term_of(position.index) != position.term:
            raise ValueError(f"a snapshot of term {position.term} does not match the term of entry {position.index}")
        if position.index > self.last.index:  # a snapshot from the leader replaces the whole log
            self.last = position
        self.snapshot = position
        self.commit = max(self.commit, position.index)
        self._terms = [position, *(start for start in self._terms if start.index > position.index)]
