"""Lets the systems of a comparison take turns, so that a change in the machine's speed affects all of them."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator

Rank = tuple[int, ...]


class Turns:
    """Threads of which one runs at a time. The lowest rank goes next, and among equals the one that has waited longest."""

    def __init__(self) -> None:
        self._waiting: dict[int, Rank] = {}
        self._is_taken = False
        self._changed = threading.Condition()

    @contextlib.contextmanager
    def joined(self) -> Iterator[None]:
        """Wait for the calling thread's first turn, and end its last one after the block."""
        with self._changed:
            self._take(())
        try:
            yield
        finally:
            with self._changed:
                self._give_up()

    def pass_on(self, rank: Rank) -> None:
        """End the calling thread's turn, and wait for its next one."""
        with self._changed:
            self._give_up()
            self._take(rank)

    def _give_up(self) -> None:
        self._is_taken = False
        self._changed.notify_all()

    def _take(self, rank: Rank) -> None:
        caller = threading.get_ident()
        self._waiting[caller] = rank
        self._changed.wait_for(lambda: not self._is_taken and min(self._waiting, key=self._waiting.__getitem__) == caller)
        del self._waiting[caller]
        self._is_taken = True
