"""When the daemon returns free memory to the kernel."""

from __future__ import annotations

from stackd.daemon.allocator import TrimSchedule


def test_heap_is_trimmed_once_after_each_period_of_work_and_never_during_one() -> None:
    schedule = TrimSchedule()
    cpu_seconds = [1.0, 2.0, 2.01, 2.02, 2.03, 3.0, 3.01, 3.02]
    assert [reading for reading in cpu_seconds if schedule.check(reading)] == [2.01, 3.01]
