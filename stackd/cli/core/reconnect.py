"""Reconnects streaming calls after a daemon restart or a leader change."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterable

from stackd.base.errors import Unavailable

RECONNECT_TIMEOUT_SECONDS = 20.0
"""Maximum time to keep reconnecting. This is long enough for a manager restart or a leader election."""
RETRY_SECONDS = 0.5


def stream_with_reconnect[T](
    connect: Callable[[], Iterable[T]], *, deadline: float | None = None, known: bool = True
) -> Generator[T]:
    """Yield the items of the stream that `connect` opens, reconnecting whenever the connection is lost.

    Raises Unavailable after RECONNECT_TIMEOUT_SECONDS without a connection, or after `deadline` (time.monotonic). `known` says
    that the daemon has already been reached; if it is False, a failure before the first item is raised immediately.
    """
    lost: float | None = None
    while True:
        opened = time.monotonic()
        try:
            for item in connect():
                yield item
                lost, known = None, True
            return
        except Unavailable as error:
            now = time.monotonic()
            if error.code == "api.certificate.expired" and now - opened > RETRY_SECONDS:
                lost, known = None, True  # the stream was open, however quiet, and a job's next call logs in again
            lost = now if lost is None else lost
            if not known or now - lost > RECONNECT_TIMEOUT_SECONDS or (deadline is not None and now > deadline):
                raise
        time.sleep(RETRY_SECONDS)
