"""Tests of string truncation."""

from __future__ import annotations

from stackd.base.truncation import truncate_middle

LONG = f"driver failed on endpoint {'e' * 5000}: bind: address already in use"


def test_truncate_middle_keeps_both_ends_of_a_long_message() -> None:
    for limit in (50, 60, 1000):
        cut = truncate_middle(LONG, limit)
        assert len(cut) == limit
        assert cut.startswith("driver failed")
        assert cut.endswith("address already in use")
    assert truncate_middle("short\nenough", 12) == "short\nenough"
