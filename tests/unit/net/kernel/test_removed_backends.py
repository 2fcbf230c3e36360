"""Tests of when a removed backend's connection attempts count as stuck."""

from stackd.net.kernel.removed_backends import RemovedBackends


def test_each_backend_is_due_once_two_seconds_after_its_latest_removal():
    removed = RemovedBackends()
    removed.add(["lost", "flapping"], 10)
    removed.add(["flapping", "draining"], 11)

    assert [removed.take_due(now) for now in (11.9, 12, 13, 14)] == [set(), {"lost"}, {"flapping", "draining"}, set()]
