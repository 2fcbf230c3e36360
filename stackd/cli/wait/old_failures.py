"""Tells the user when a command reports a failure that happened before it, and how to try again."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest, CommitResultView, CommitState
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.base.time import SECOND
from stackd.base.waiting import sync_retry_command
from stackd.cli.core.errors import RolledBack, RolloutFailed
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.humanize import human_duration
from stackd.cli.wait.sources import newest_result, selected_sources


@contextmanager
def explaining_old_failure(daemon: Daemon, invocation: Invocation, request: CommitResultRequest) -> Iterator[None]:
    """Add to the error of a wait for a commit that its result is older than the block, or than the newest commit."""
    started = invocation.now()
    try:
        yield
    except (RolloutFailed, RolledBack) as error:
        result = None
        with suppress(StackdError):  # the failure matters more than its age
            result = daemon.call(COMMIT_RESULT, request)
            if result.failed_stack and result.failed_seconds_ago > (invocation.now() - started) / SECOND:
                age = human_duration(result.failed_seconds_ago).lower()
                command = f"`{sync_retry_command(result.failed_source, result.failed_stack)}`"
                error.mark_as_old(f"{age} old", command)
        if not (request.commit or request.stacks):
            with suppress(StackdError):
                for note in _undeployed_commits(daemon, request.source, result):
                    error.add_note(note)
        raise


def _undeployed_commits(daemon: Daemon, name: str, known: CommitResultView | None) -> Iterator[str]:
    """Say why each source's newest commit isn't deployed, because it may be the fix for the failure.

    `known` is a result that the source `name` has just given.
    """
    for source in selected_sources(daemon.call(STATUS, Empty()), name):
        if not source.seen:
            continue
        result = known
        if result is None or result.commit != source.seen:
            result = newest_result(daemon, source)
        if result.state in (CommitState.BLOCKED, CommitState.PENDING):
            yield f"the newest commit of {source.name}, {result.commit[:12]}, is {result.state}: {result.message}"
