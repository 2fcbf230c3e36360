"""Ends a test run on SIGTERM, without leaving daemons, mounts or namespaces behind.

The signal raises KeyboardInterrupt, as Ctrl-C does. An exception would abort a cleanup that is in progress, and the code under
test may catch it. In both cases, the run ends before the next test instead.
"""

from __future__ import annotations

import signal
import traceback
from types import FrameType

_CLEANUP_FUNCTIONS = {"__exit__", "__aexit__", "close", "pytest_runtest_teardown", "pytest_sessionfinish"}


class Interruption:
    def __init__(self) -> None:
        self._is_requested = False

    def before_test(self) -> None:
        """Raise KeyboardInterrupt if SIGTERM has arrived. Install the handler anew, because a test may have replaced it."""
        if self._is_requested:
            raise KeyboardInterrupt
        signal.signal(signal.SIGTERM, self._handle)

    def _handle(self, _number: int, frame: FrameType | None) -> None:
        is_first, self._is_requested = not self._is_requested, True
        if is_first and _CLEANUP_FUNCTIONS.isdisjoint(caller.f_code.co_name for caller, _ in traceback.walk_stack(frame)):
            raise KeyboardInterrupt
