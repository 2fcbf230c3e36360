"""Ctrl-C ends a command also if something swallows it."""

from __future__ import annotations

import subprocess
import sys

SWALLOWING = """
import os, signal, time
from stackd.cli.core import exit as ending

ending.AGAIN_SECONDS = 0.05
ending.interrupt_surely()
try:
    os.kill(os.getpid(), signal.SIGINT)
    time.sleep(30)
except KeyboardInterrupt:
    pass
try:
    time.sleep(30)
except KeyboardInterrupt:
    print("interrupted again", flush=True)
    os._exit(0)  # as a command ends; the alarm goes on
"""


def test_an_interruption_that_is_swallowed_comes_again() -> None:
    ended = subprocess.run([sys.executable, "-c", SWALLOWING], capture_output=True, text=True, timeout=60, check=True)
    assert ended.stdout == "interrupted again\n"


UNNOTICED = """
import queue, signal, threading
from stackd.cli.wait.progress import _until_over

threading.Timer(0.2, lambda: signal.pthread_kill(threading.get_ident(), signal.SIGINT)).start()
try:
    next(_until_over(queue.SimpleQueue(), None))
except KeyboardInterrupt:
    print("interrupted", flush=True)
"""
"""A signal that another thread gets ends no wait of this one, just like one that comes right before the wait."""


def test_an_interruption_that_ends_no_wait_is_heeded_after_it() -> None:
    ended = subprocess.run([sys.executable, "-c", UNNOTICED], capture_output=True, text=True, timeout=60, check=True)
    assert ended.stdout == "interrupted\n"
