"""Makes the signals that end a process act like Ctrl-C, so that the demo has cleaned up by the time it exits."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager

from stackd.cli.core.exit import install_interrupt_handler

_ENDING = (signal.SIGINT, signal.SIGALRM, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


def interrupt_on_signals() -> None:
    """Raise KeyboardInterrupt for each signal. `nohup` keeps its effect."""
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell starts background jobs with SIGINT ignored
    install_interrupt_handler()
    for number in _ENDING:
        if signal.getsignal(number) is signal.SIG_DFL:
            signal.signal(number, signal.getsignal(signal.SIGINT))


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Ignore the signals inside the block, and cancel the repetition of an earlier one."""
    before = {number: signal.signal(number, signal.SIG_IGN) for number in _ENDING}
    signal.setitimer(signal.ITIMER_REAL, 0)
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
