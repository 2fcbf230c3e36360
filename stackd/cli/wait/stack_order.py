"""Waits while changes follow the deployments of other stacks."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from stackd.api.control.builders import SOURCE_WAITS, SourceWaitsRequest
from stackd.api.views import WaitView
from stackd.base.time import Duration
from stackd.base.waiting import describe_wait
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.cli.wait.watch import FOLLOW_UP_HINT, TimeLimit


def order_progress(waits: Iterable[WaitView]) -> PollResult:
    """Return a line for each of `waits` that a deployment which has begun will end. The others need a user."""
    lines = {wait.stack: describe_wait(wait.stack, wait.reason, wait.message) for wait in waits if wait.is_underway}
    return PollResult(lines, done=not lines)


def outlast_order(invocation: Invocation, daemon: Daemon, names: Sequence[str], timeout: Duration) -> Duration:
    """Wait until these stacks or services, or all without `names`, have had their turn. Return the time left."""

    def is_meant(stack: str) -> bool:
        return not names or any(name == stack or name.startswith(f"{stack}_") for name in names)

    def poll() -> PollResult:
        sources = daemon.call(SOURCE_WAITS, SourceWaitsRequest(sources=(), awaits_stacks=True)).items
        return order_progress(wait for source in sources for wait in source.waits if is_meant(wait.stack))

    if poll().done:
        return timeout
    limit = TimeLimit(timeout)
    wait_with_progress(invocation, poll, timeout, FOLLOW_UP_HINT)
    return limit.remaining()
