"""Tells the user when a command reports a failure that happened before it, and how to try again."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest
from stackd.base.errors import StackdError
from stackd.base.time import SECOND
from stackd.cli.core.errors import RolledBack, RolloutFailed
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.humanize import human_duration


@contextmanager
def explaining_old_failure(daemon: Daemon, invocation: Invocation, request: CommitResultRequest) -> Iterator[None]:
    """Add to the error of a wait for a commit that its result is older than the block."""
    started = invocation.now()
    try:
        yield
    except (RolloutFailed, RolledBack) as error:
        with suppress(StackdError):  # the failure matters more than its age
            result = daemon.call(COMMIT_RESULT, request)
            if result.failed_stack and result.failed_seconds_ago > (invocation.now() - started) / SECOND:
                age = human_duration(result.failed_seconds_ago).lower()
                command = f"`stackd sync {result.failed_source} --stack {result.failed_stack} --retry`"
                error.mark_as_old(f"{age} old", command)
        raise
