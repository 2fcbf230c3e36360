"""A background thread that applies submitted updates and periodically repairs drift."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future

log = logging.getLogger(__name__)


RETRY_SECONDS = 2.0
"""Delay before the next reconcile pass if the callback that normally computes that delay raises an exception."""


class ReconcilerThread[T]:
    """A background thread that calls `reconcile` after each submitted update, and on a timer to repair drift. Thread-safe.

    `reconcile` takes the queued updates with `drain` and applies them. Its argument is False if only the timer started the
    pass, in which case any difference that it finds is drift. `idle` runs after callers waiting for a pass have been released,
    so it suits work that shouldn't delay them. It returns the seconds until the next timed pass (None: never). Exceptions of
    both are logged, and the thread continues.
    """

    def __init__(self, name: str, reconcile: Callable[[bool], None], idle: Callable[[], float | None]) -> None:
        self._reconcile = reconcile
        self._idle = idle
        self._updates: deque[T] = deque()
        self._barriers: deque[Future[None]] = deque()
        self._wakeup = threading.Event()
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def submit(self, update: T) -> None:
        """Queue an update for the background thread's next reconcile pass, without blocking."""
        self._updates.append(update)
        self.wake()

    def wake(self) -> None:
        """Wake the background thread for a reconcile pass, without queueing an update."""
        self._wakeup.set()

    def drain(self) -> list[T]:
        """Remove and return the queued updates, oldest first. Callers in several threads must share a lock."""
        return [self._updates.popleft() for _ in range(len(self._updates))]

    def barrier(self) -> Future[None]:
        """Return a future that completes once the background thread has applied, or failed to apply, all updates submitted so
        far.

        The caller may cancel the future. It stays pending if the thread is closed first.
        """
        future: Future[None] = Future()
        self._barriers.append(future)
        self.wake()
        return future

    def close(self) -> None:
        """Stop the thread, and wait for a running pass to finish."""
        self._closed.set()
        self.wake()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        while not self._closed.is_set():
            is_requested = self._wakeup.wait(self._next_delay())
            self._wakeup.clear()
            if self._closed.is_set():
                return
            barriers = [self._barriers.popleft() for _ in range(len(self._barriers))]
            try:
                # The clear() above loses the wakeup of a request that arrived just after the timeout.
                self._reconcile(is_requested or bool(barriers or self._updates))
            except Exception:
                log.exception("failed to reconcile: thread=%s", self._thread.name)
            for future in barriers:
                if future.set_running_or_notify_cancel():
                    future.set_result(None)

    def _next_delay(self) -> float | None:
        try:
            return self._idle()
        except Exception:
            log.exception("failed to run the idle step of a reconciler: thread=%s", self._thread.name)
            return RETRY_SECONDS
