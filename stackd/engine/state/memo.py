"""Memoization of pure functions of the state, which lets a commit skip the stacks that it doesn't change (design/sources).

A result is reused until its arguments change, or a record that the function has read. Nothing here is stored or replicated,
and a reused result equals a new one, so an empty memo only costs time.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

from stackd.engine.state.read_tracking import Reads, TrackingView, reads_affected_by
from stackd.engine.state.view import View

JOURNAL_MAX = 100_000
"""Maximum length of the journal of changes, which then takes 0.8 MB. Results that are older than the journal are dropped."""


_Entry = tuple[tuple[Any, ...], Any, Reads]
"""The arguments, the result and the reads of one call."""

_MISSING: _Entry = ((), None, Reads(array("q"), since=0, until=0))


class _Results(NamedTuple):
    """The results of one call of `Memo.map`, by key, and the length of the journal at that time. Never modified."""

    entries: Mapping[str, _Entry]
    position: int


class Memo:
    """The results of functions of one state, and a journal of the reads that changes of that state have affected since."""

    def __init__(self) -> None:
        self._results: dict[tuple[object, str], _Results] = {}
        self._journal = array("q")

    def fork(self) -> Memo:
        other = Memo()
        other._results, other._journal = self._results.copy(), self._journal[:]
        return other

    def clear(self) -> None:
        self._results = {}

    def record_change(self, table: str, key: str, buckets: Iterable[str]) -> None:
        """Record that a record has changed, and has entered or left the index `buckets`."""
        if not self._results:
            return
        self._journal.extend(reads_affected_by(table, key, buckets))
        if len(self._journal) > JOURNAL_MAX:
            cut = JOURNAL_MAX // 2
            del self._journal[:cut]
            kept = ((name, one) for name, one in self._results.items() if one.position >= cut)
            self._results = {name: one._replace(position=one.position - cut) for name, one in kept}

    def map[T](self, view: View, function: Callable[..., T], calls: Mapping[str, tuple[Any, ...]], group: str) -> dict[str, T]:
        """Implement `View.memoized` for `view`, all of whose changes must have been recorded."""
        known, position = self._results.get((function, group)) or ({}, len(self._journal))
        changes = set(self._journal[position:])
        tracking, now = TrackingView(view), view.now
        entries: dict[str, _Entry] = {}
        results: dict[str, T] = {}
        for key, arguments in calls.items():
            earlier, result, reads = known.get(key, _MISSING)
            is_untouched = not changes or changes.isdisjoint(reads.hashes)  # which visits every read, even without changes
            if not (is_untouched and reads.since <= now < reads.until and earlier == arguments):
                result, reads = function(tracking, *arguments), tracking.take_reads()
            entries[key], results[key] = (arguments, result, reads), result
        self._results[function, group] = _Results(entries, len(self._journal))
        return results
