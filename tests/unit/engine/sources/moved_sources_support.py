"""Helpers that `test_moved_sources.py` shares with other tests."""

from __future__ import annotations

from stackd.engine.state.values import Principal, PrincipalKind

INFRA = Principal(kind=PrincipalKind.SOURCE, name="infra")
