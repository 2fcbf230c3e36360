"""Tests of dashboard snapshots and the deltas between them."""

from __future__ import annotations

import msgspec

from stackd.api.control.dashboard import DashboardSnapshot, build_table, snapshot_delta
from tests.support.fakes.control_service import a_node


def nodes(*states: tuple[str, str], before: DashboardSnapshot | None = None) -> DashboardSnapshot:
    views = [msgspec.structs.replace(a_node(), id=name, hostname=name, state=state) for name, state in states]
    return {"nodes": build_table("nodes", views, before or {})}


def test_dashboard_snapshot_reuses_unchanged_records() -> None:
    first = nodes(("east", "ready"), ("west", "ready"))
    second = nodes(("east", "ready"), ("west", "down"), before=first)
    assert second["nodes"]["east"] is first["nodes"]["east"]
    assert second["nodes"]["west"].state == "down"  # type: ignore[attr-defined]  # it is a NodeView
    assert nodes(("east", "ready"), ("west", "down"), before=second)["nodes"] is second["nodes"]


def test_dashboard_delta_lists_only_new_and_removed_records() -> None:
    first = nodes(("east", "ready"), ("west", "ready"))
    second = nodes(("east", "ready"), ("north", "ready"), before=first)
    assert snapshot_delta(first, second) == {"nodes": [second["nodes"]["north"]], "gone": {"nodes": ["west"]}}
    assert snapshot_delta(second, nodes(("east", "ready"), ("north", "ready"), before=second)) == {}
    assert snapshot_delta({}, first) == {"nodes": list(first["nodes"].values())}
