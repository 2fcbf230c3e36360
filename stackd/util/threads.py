"""Blocking calls in threads that don't delay the exit of the process."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future


def run_detached[T](call: Callable[[], T], name: str) -> Future[T]:
    """Run `call` in a new daemon thread, and return a future for its result or exception.

    Unlike a thread pool, the thread isn't joined at exit. The future can't be cancelled, so several callers can share it.
    Coroutines await it with `asyncio.wrap_future`.
    """
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(call())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future
