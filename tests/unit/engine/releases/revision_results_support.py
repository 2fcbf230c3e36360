"""Helpers that `test_revision_results.py` shares with other tests."""

from __future__ import annotations

from tests.unit.engine.releases.revert_support import results


def states(cluster):
    return [state for _, state, _ in results(cluster)]
