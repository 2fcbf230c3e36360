"""The stream of service updates that a waiting command reads, with its timeout and its reconnects."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Generator

from stackd.api.control.service import WATCH, ListRequest, Services
from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Duration
from stackd.cli.core.errors import RolloutTimedOut
from stackd.cli.core.invocation import Daemon
from stackd.cli.core.options import DefaultTimeout
from stackd.cli.core.reconnect import stream_with_reconnect

READER_SECONDS = 2.0
"""Maximum time to wait for the thread that reads rollout updates after closing its stream. It normally exits within
milliseconds.
"""

MAX_BLOCK_SECONDS = 0.5
"""Maximum time that the CLI blocks at once while waiting for the next rollout update. It is short because a Ctrl-C that arrives
just before a blocking call is only handled after that call returns.
"""

FOLLOW_UP_HINT = "the rollout continues; run `stackd status` to check its progress"


class TimeLimit:
    """The time (`time.monotonic`) at which a wait times out, or None. The default timeout doesn't run while the cluster's
    progress deadlines limit the wait.
    """

    def __init__(self, timeout: Duration) -> None:
        self._timeout = timeout
        self.is_fixed = not isinstance(timeout, DefaultTimeout)
        self.at = self._from_now()

    def suspend_if(self, is_limited: bool) -> None:
        if not self.is_fixed:
            self.at = None if is_limited else self.at or self._from_now()

    def remaining(self) -> Duration:
        """Return the timeout for a further wait of the same command: what is left of a given one, or the whole default."""
        if not self.is_fixed or self.at is None:
            return self._timeout
        return Duration(max(1, int((self.at - time.monotonic()) * SECOND)))

    def _from_now(self) -> float | None:
        return time.monotonic() + self._timeout / SECOND if self._timeout else None


def watch_services(client: Daemon, request: ListRequest, limit: TimeLimit) -> Generator[Services]:
    """Stream the status of the named services as it changes, until the timeout, reconnecting to the daemon as needed.

    A rollout survives daemon restarts and leader changes, and each message has the full status of all these services, so a
    reconnect loses nothing.
    """
    return stream_with_reconnect(lambda: _watch_once(client, request, limit), deadline=limit.at if limit.is_fixed else None)


def _watch_once(client: Daemon, request: ListRequest, limit: TimeLimit) -> Generator[Services]:
    """Stream status snapshots of the watched services over one connection to the daemon.

    A separate thread reads the stream, so that the timeout works while the daemon is silent and Ctrl-C never interrupts gRPC's
    own code. The thread is joined when the generator finishes.
    """
    stream = client.stream(WATCH, request)
    inbox: queue.SimpleQueue[Services | StackdError | None] = queue.SimpleQueue()

    def read() -> None:
        try:
            for services in stream:
                inbox.put(services)
            inbox.put(None)
        except StackdError as error:
            inbox.put(error)

    reader = threading.Thread(target=read, name="watch", daemon=True)
    reader.start()
    try:
        yield from _read_until_deadline(inbox, limit)
    finally:
        stream.close()
        reader.join(READER_SECONDS)


def _read_until_deadline(inbox: queue.SimpleQueue[Services | StackdError | None], limit: TimeLimit) -> Generator[Services]:
    while True:
        left = MAX_BLOCK_SECONDS if limit.at is None else limit.at - time.monotonic()
        try:
            item = inbox.get(timeout=min(max(0.0, left), MAX_BLOCK_SECONDS))
        except queue.Empty:
            if left > MAX_BLOCK_SECONDS or limit.at is None:
                continue
            raise RolloutTimedOut("cli.wait.timeout", "timed out waiting for convergence", hint=FOLLOW_UP_HINT) from None
        if isinstance(item, StackdError):
            raise item
        if item is None:
            return
        yield item
