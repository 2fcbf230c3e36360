"""Exits the CLI process as soon as the command finishes, without waiting for its threads.

Exit codes are chosen in `cli/core/errors.py`.
"""

from __future__ import annotations

import logging
import os
import signal
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

from stackd.cli.core.errors import EXIT_INTERRUPTED

REPEAT_INTERRUPT_SECONDS = 2.0


def install_interrupt_handler() -> None:
    """Install a SIGINT handler that makes Ctrl-C reliably stop the command. Do nothing if SIGINT is ignored.

    Python swallows exceptions raised in callbacks and finalizers, which gRPC uses, so KeyboardInterrupt is raised repeatedly
    until the process exits.
    """
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        for number in (signal.SIGINT, signal.SIGALRM):
            signal.signal(number, _interrupt)


def _interrupt(_number: int, _frame: object) -> NoReturn:
    signal.setitimer(signal.ITIMER_REAL, REPEAT_INTERRUPT_SECONDS)
    raise KeyboardInterrupt


def run_and_exit(work: Callable[[], int]) -> NoReturn:
    """Run `work` and exit the process with the code that it returns. On an unexpected exception, print the traceback and exit
    with 1.
    """
    code = 1
    try:
        code = work()
    except KeyboardInterrupt:
        code = EXIT_INTERRUPTED  # a second Ctrl-C while the first was being handled
    except BaseException:
        traceback.print_exc()
    finally:
        _end(code)


def _end(code: int) -> NoReturn:
    """Flush output and logs, then exit with `os._exit`. Callers must have stopped any threads that read gRPC streams.

    Normal interpreter shutdown can hang: it joins pool threads, which may be blocked on an unresponsive Docker Engine, and
    gRPC's finalizers wait for locks held by threads that were already stopped.
    """
    try:
        logging.shutdown()
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError):  # the pipe is broken or the stream is closed, so the error can't be reported
                stream.flush()
    finally:
        os._exit(code)
