"""Streams that outlive a connection: the daemon may restart meanwhile, or another manager lead."""

from __future__ import annotations

import time
from collections.abc import Callable, Generator, Iterable
from typing import TypeVar

from stackd.base.errors import Unavailable

T = TypeVar("T")

LOST_SECONDS = 20.0
"""How long a lost connection is tried again: a manager has restarted by then, or another one leads."""
AGAIN_SECONDS = 0.5


def lasting(connect: Callable[[], Iterable[T]], *, deadline: float | None = None, known: bool = True) -> Generator[T]:
    """What `connect` streams, opened again whenever it is lost. Raises Unavailable once there is nothing to be had for
    LOST_SECONDS, after the `deadline` (time.monotonic), or at once if the daemon isn't `known` to answer and never has."""
    lost: float | None = None
    while True:
        try:
            for item in connect():
                yield item
                lost, known = None, True
            return
        except Unavailable:
            now = time.monotonic()
            lost = now if lost is None else lost
            if not known or now - lost > LOST_SECONDS or (deadline is not None and now > deadline):
                raise
        time.sleep(AGAIN_SECONDS)
