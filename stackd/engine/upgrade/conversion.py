"""The unit in which old records are converted."""

from __future__ import annotations

from collections.abc import Callable

from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Row
from stackd.engine.state.view import View

Conversion = Callable[[Draft], None]
"""Writes that belong into one log entry."""


def storing(*rows: Row) -> Conversion:
    """Return the conversion that stores `rows`."""

    def store(draft: Draft) -> None:
        for row in rows:
            draft.put(row)

    return store


def is_below(view: View, level: int) -> bool:
    """Return True if the records were written below a feature level. The stored level changes only with the last slice."""
    return view.cluster is not None and view.cluster.feature_level < level
