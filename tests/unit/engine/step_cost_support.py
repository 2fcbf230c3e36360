"""Helpers that `test_step_cost.py` shares with other tests."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from stackd.engine.state.store import Tables
from stackd.engine.state.view import TABLE_OF


class Lookups:
    """Counts the rows that are read by key or by table scan."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.count = 0
        create = Tables.__init__

        class CountedRows(dict[str, Any]):
            def get(rows, key: str, default: Any = None) -> Any:
                self.count += 1
                return super().get(key, default)

            def values(rows) -> Any:
                self.count += len(rows)
                return super().values()

        def create_counted(tables: Tables) -> None:
            create(tables)
            tables.set_tables({name: CountedRows() for name in TABLE_OF.values()})

        patch.setattr(Tables, "__init__", create_counted)

    def of(self, work: Callable[[], object]) -> int:
        before = self.count
        work()
        assert self.count > before, "nothing is counted"
        return self.count - before
