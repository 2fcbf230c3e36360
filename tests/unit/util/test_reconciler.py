"""ReconcilerThread: updates, barriers, timed passes and errors."""

from __future__ import annotations

import threading
from contextlib import closing
from queue import SimpleQueue

import pytest

from stackd.util.reconciler import ReconcilerThread

TIMEOUT_SECONDS = 10.0


def test_waiting_for_the_reconciler_thread_ends_after_earlier_updates_are_applied_in_order() -> None:
    applied: list[int] = []
    thread: ReconcilerThread[int] = ReconcilerThread("test", lambda _: applied.extend(thread.drain()), lambda: None)
    with closing(thread):
        thread.submit(0)
        thread.start()
        for number in range(1, 200):
            thread.submit(number)
            thread.barrier().result(TIMEOUT_SECONDS)
            assert applied == list(range(number + 1))


def test_cancelling_one_wait_for_the_reconciler_thread_does_not_affect_other_waiters() -> None:
    with closing(ReconcilerThread[int]("test", lambda _: None, lambda: None)) as thread:
        first, second, third = thread.barrier(), thread.barrier(), thread.barrier()
        second.cancel()
        thread.start()
        third.result(TIMEOUT_SECONDS)
        assert (first.done(), second.cancelled()) == (True, True)


def test_reconciler_distinguishes_timed_passes_from_requested_ones() -> None:
    passes: SimpleQueue[bool] = SimpleQueue()
    delays = [0.0]
    with closing(ReconcilerThread[int]("test", passes.put, lambda: delays.pop() if delays else None)) as thread:
        thread.start()
        assert passes.get(timeout=TIMEOUT_SECONDS) is False
        thread.wake()
        assert passes.get(timeout=TIMEOUT_SECONDS) is True


def test_waiting_for_updates_to_be_reconciled_does_not_wait_for_housekeeping_between_passes() -> None:
    reconciled, resume = threading.Event(), threading.Event()

    def idle() -> None:
        if reconciled.is_set():
            resume.wait()

    with closing(ReconcilerThread[int]("test", lambda _: reconciled.set(), idle)) as thread:
        barrier = thread.barrier()
        thread.start()
        try:
            assert barrier.result(TIMEOUT_SECONDS) is None
        finally:
            resume.set()


def test_reconciler_logs_exceptions_and_keeps_running(caplog: pytest.LogCaptureFixture) -> None:
    def fail(*_: object) -> None:
        raise ValueError

    with closing(ReconcilerThread[int]("test", fail, fail)) as thread:
        thread.start()
        for _ in range(2):
            thread.barrier().result(TIMEOUT_SECONDS)
    assert caplog.text.count("failed to reconcile: thread=test") >= 2
    assert "failed to run the idle step" in caplog.text


def test_closed_reconciler_thread_does_not_reconcile_again() -> None:
    passes: list[bool] = []
    thread = ReconcilerThread[int]("test", passes.append, lambda: None)
    thread.start()
    thread.close()
    thread.submit(1)
    assert passes == []
