"""Tests of the system clock."""

from __future__ import annotations

import time

from stackd.daemon.clock import BOOT_ID, SystemClock


def test_elapsed_time_is_monotonic_and_includes_suspend() -> None:
    clock = SystemClock()
    first = clock.elapsed()
    assert time.monotonic_ns() <= clock.elapsed(), "what a machine sleeps counts"
    assert first < clock.elapsed()


def test_system_clock_reports_the_kernels_boot_id() -> None:
    assert SystemClock().boot == SystemClock().boot == BOOT_ID.read_text().strip()
