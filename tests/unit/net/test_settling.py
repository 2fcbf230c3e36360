"""Who waits for a thread is told, and who has stopped waiting harms nobody."""

from __future__ import annotations

from concurrent.futures import Future

from stackd.net.waiters import tell


def test_who_has_stopped_waiting_keeps_no_other_from_being_told() -> None:
    first, second, third = Future(), Future(), Future()
    second.cancel()
    tell([first, second, third])
    assert (first.done(), second.cancelled(), third.done()) == (True, True, True)
