"""Tests of calls in detached threads."""

import subprocess
import sys
import threading

import pytest

from stackd.util.threads import run_detached


def test_call_in_a_daemon_thread_delivers_its_result_although_a_caller_tried_to_cancel():
    release = threading.Event()
    future = run_detached(lambda: release.wait(10) and "done", "test")
    assert not future.cancel()
    release.set()
    assert future.result(10) == "done"


def test_call_in_a_daemon_thread_delivers_its_exception_through_the_future():
    with pytest.raises(ZeroDivisionError):
        run_detached(lambda: 1 / 0, "test").result(10)


def test_call_in_a_daemon_thread_does_not_delay_the_exit_of_the_process():
    program = "import time; from stackd.util.threads import run_detached; run_detached(lambda: time.sleep(600), 'test')"
    assert subprocess.run([sys.executable, "-c", program], timeout=60, check=False).returncode == 0
