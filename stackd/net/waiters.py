"""Who waits until a thread has done what was said so far."""

from __future__ import annotations

from collections.abc import Iterable
from concurrent.futures import Future


def tell(waiting: Iterable[Future[None]]) -> None:
    """It is done. Some may have stopped waiting: their futures are cancelled, and take no result."""
    for future in waiting:
        if future.set_running_or_notify_cancel():
            future.set_result(None)
