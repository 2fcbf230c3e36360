"""Polling loops for CLI commands that wait for an operation. Ctrl-C or a timeout ends the wait, but not the operation.

Service rollouts aren't polled, because the daemon streams their progress (see `progress.py`). Node changes are polled because
they are rare, and the responding manager may change during the wait.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TypeVar

import click

from stackd.base.errors import Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.core.errors import RolloutTimedOut
from stackd.cli.core.invocation import Invocation
from stackd.cli.wait.progress import create_display

T = TypeVar("T")

POLL_INTERVAL_SECONDS = 0.3
"""Default interval between polls: responsive for the user, and little load for a manager."""


def poll_until(check: Callable[[], T | None], timeout_seconds: float, interval_seconds: float) -> T | None:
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


def wait_with_progress(invocation: Invocation, poll: Callable[[], PollResult], timeout: Duration, hint: str) -> None:
    """Poll until the operation is done, showing its progress. Unavailable is retried, because a leader election may be in
    progress.

    Raises RolloutTimedOut after `timeout` (0 for no limit). `hint` is shown on a timeout or Ctrl-C, and says how to follow up.
    """
    display = create_display(invocation)
    seen: Mapping[str, str] = {}

    def show(lines: Mapping[str, str]) -> None:
        nonlocal seen
        seen = lines
        display.show(lines)

    try:
        if not poll_until(lambda: _is_done(poll, show), timeout / SECOND if timeout else math.inf, POLL_INTERVAL_SECONDS):
            raise RolloutTimedOut("cli.wait.timeout", "; ".join(("timed out", *seen.values())), hint=hint)
    except KeyboardInterrupt:
        display.close()
        click.echo(f"interrupted: {hint}", err=True)
        raise
    finally:
        display.close()


def _is_done(poll: Callable[[], PollResult], show: Callable[[Mapping[str, str]], None]) -> bool:
    try:
        result = poll()
    except Unavailable:
        return False
    show(result.lines)
    return result.done
