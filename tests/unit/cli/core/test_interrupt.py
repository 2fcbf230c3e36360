"""Tests that Ctrl-C stops a command even if the first KeyboardInterrupt is swallowed."""

from __future__ import annotations

import subprocess
import sys

SWALLOWING = """
import os, signal, time
from stackd.cli.core import exit as cli_exit

cli_exit.REPEAT_INTERRUPT_SECONDS = 0.05
cli_exit.install_interrupt_handler()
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


def test_swallowed_keyboard_interrupt_is_raised_again() -> None:
    ended = subprocess.run([sys.executable, "-c", SWALLOWING], capture_output=True, text=True, timeout=60, check=True)
    assert ended.stdout == "interrupted again\n"


UNNOTICED = """
import queue, signal, threading
from stackd.cli.wait.watch import _read_until_deadline, TimeLimit

threading.Timer(0.2, lambda: signal.pthread_kill(threading.get_ident(), signal.SIGINT)).start()
try:
    next(_read_until_deadline(queue.SimpleQueue(), TimeLimit(0)))
except KeyboardInterrupt:
    print("interrupted", flush=True)
"""
"""Script in which another thread receives SIGINT. Like a signal just before a wait, this doesn't wake the main thread."""


def test_sigint_that_fails_to_interrupt_a_blocking_wait_is_handled_when_the_wait_ends() -> None:
    ended = subprocess.run([sys.executable, "-c", UNNOTICED], capture_output=True, text=True, timeout=60, check=True)
    assert ended.stdout == "interrupted\n"
