"""Lets the systems of a comparison take turns, so that a change in the machine's speed affects all of them."""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from collections.abc import Iterator


class Turns:
    """A rotation of threads, of which one runs at a time."""

    def __init__(self) -> None:
        self._threads = deque[int]()
        self._changed = threading.Condition()

    @contextlib.contextmanager
    def joined(self) -> Iterator[None]:
        """Add the calling thread to the rotation, and wait for its first turn."""
        with self._changed:
            self._threads.append(threading.get_ident())
            self._changed.wait_for(self._is_callers_turn)
        try:
            yield
        finally:
            with self._changed:
                self._threads.popleft()
                self._changed.notify_all()

    def pass_on(self) -> None:
        """End the calling thread's turn, and wait for its next one."""
        with self._changed:
            self._threads.rotate(-1)
            self._changed.notify_all()
            self._changed.wait_for(self._is_callers_turn)

    def _is_callers_turn(self) -> bool:
        return self._threads[0] == threading.get_ident()
