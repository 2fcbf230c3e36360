"""Helpers that `test_status.py` shares with other tests."""

from __future__ import annotations

from stackd.api.views import EventView

EVENT = EventView(
    seq=9,
    at="2026-05-01T11:59:00.000Z",
    kind="rollout.paused",
    subject="shop_web",
    stack="shop",
    message="1 of 3 tasks failed",
    principal="source:main",
)
