"""Helpers that `test_unless_data.py` shares with other tests."""

from __future__ import annotations

from stackd.spec.stack import FailureAction, UpdateConfig, UpdateOrder

SAFE = UpdateConfig(order=UpdateOrder.START_FIRST, failure_action=FailureAction.ROLLBACK)
