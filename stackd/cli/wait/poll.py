"""Polling loops for CLI commands that wait for an operation. Ctrl-C or a timeout ends the wait, but not the operation.

Service rollouts aren't polled, because the daemon streams their progress (see `watch.py`). Node changes are polled because
they are rare, and the responding manager may change during the wait.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from stackd.base.errors import Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.core.errors import RolloutTimedOut
from stackd.cli.core.invocation import Invocation
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.waiter import Report, follow

POLL_INTERVAL_SECONDS = 0.3
"""Default interval between polls: responsive for the user, and little load for a manager."""


def poll_until[T](check: Callable[[], T | None], timeout_seconds: float, interval_seconds: float) -> T | None:
    """Call `check` until it returns a true value, and return that value, or None on timeout.

    `check` is called at least once, and its exceptions propagate. Pass `math.inf` to wait indefinitely.
    """
    deadline = time.monotonic() + timeout_seconds
    while not (result := check()):
        if time.monotonic() >= deadline:
            return None
        time.sleep(interval_seconds)
    return result


@dataclass(frozen=True, slots=True)
class PollResult:
    """The result of one poll: a progress line for each awaited object, by name, and whether the operation is complete."""

    lines: Mapping[str, str]
    done: bool
    notes: Sequence[str] = ()
    phases: Mapping[str, str] = field(default_factory=dict)


def wait_with_progress(invocation: Invocation, poll: Callable[[], PollResult], timeout: Duration, hint: str) -> None:
    """Poll until the operation is done, showing its progress.

    Raises RolloutTimedOut after `timeout` (0 for no limit). `hint` is shown on a timeout or Ctrl-C, and says how to follow up.
    """
    follow(create_display(invocation), poll_reports(poll, timeout, hint), hint)


def poll_reports(poll: Callable[[], PollResult], timeout: Duration, hint: str) -> Generator[Report]:
    """Yield the lines of each poll until the operation is done. Raises RolloutTimedOut."""
    lines: Mapping[str, str] = {}
    for result in polls(poll, timeout):
        yield Report(lines := result.lines, result.phases, notes=result.notes)
        if result.done:
            return
    raise RolloutTimedOut("cli.wait.timeout", "; ".join(("timed out", *lines.values())), hint=hint)


def polls[T](poll: Callable[[], T], timeout: Duration) -> Generator[T]:
    """Yield the results of `poll` until the timeout. Unavailable is retried, because a leader election may be in progress."""
    deadline = time.monotonic() + timeout / SECOND if timeout else math.inf
    while True:
        with suppress(Unavailable):
            yield poll()
        if time.monotonic() >= deadline:
            return
        time.sleep(POLL_INTERVAL_SECONDS)
