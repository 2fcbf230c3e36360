"""A source as one of its stacks sees it, for results that are memoized for each stack.

A rollback of one stack, or an approval, changes the record of the whole source. That would outdate the results of all stacks.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.state.indexes.containers import Rows
from stackd.engine.state.indexes.ledger import Ledger
from stackd.engine.state.model import Row, Source
from stackd.engine.state.view import TABLE_OF, View


def sources_of_stacks(view: View, owners: Mapping[str, str]) -> dict[str, Source | None]:
    """Return each stack's source without the gates of whole commits, and without the holds of other stacks. `owners` has
    the name of each stack's source.
    """
    common = {row.name: replace(row.configuration, webhook=row.webhook, previews=row.previews) for row in view.sources.values()}
    found = {stack: common.get(source) for stack, source in owners.items()}
    for source in view.sources.values():
        for hold in source.held_stacks:
            if owners.get(hold.stack) == source.name:
                found[hold.stack] = replace(common[source.name], held_stacks=(hold,))
    return found


class ViewWithSource(View):
    """A view that answers the lookups of one source with the given record, and passes all other reads on to `view`."""

    def __init__(self, view: View, source: Source | None) -> None:
        self._view = view
        vars(self).update({name: getattr(view, name) for name in TABLE_OF.values()})
        if source is not None:
            self.sources = _RowsWithSource(view.sources, source)

    def keys(self, kind: type[Row], bucket: str) -> Iterable[str]:
        return self._view.keys(kind, bucket)

    def has_passed(self, at: Instant) -> bool:
        return self._view.has_passed(at)

    @property
    def ledger(self) -> Ledger:
        return self._view.ledger

    def __getattr__(self, name: str) -> Any:
        return getattr(self._view, name)


class _RowsWithSource:
    def __init__(self, rows: Rows[Source], source: Source) -> None:
        self._rows = rows
        self._source = source

    def get(self, key: str) -> Source | None:
        return self._source if key == self._source.name else self._rows.get(key)

    def values(self) -> Iterable[Source]:
        return self._rows.values()

    def __len__(self) -> int:
        return len(self._rows)

    def __contains__(self, key: str) -> bool:
        return self.get(key) is not None
