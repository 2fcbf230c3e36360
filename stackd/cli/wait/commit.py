"""Syncs a git source, and waits for the result of one commit."""

from __future__ import annotations

import click

from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest, CommitResultView, CommitState
from stackd.api.control.service import STATUS, SYNC, SyncRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.time import Duration
from stackd.cli.core.errors import RolledBack, RolloutFailed, Superseded
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.cli.wait.revert import or_revert


def sync_commit(
    daemon: Daemon, invocation: Invocation, request: SyncRequest, commit: str, timeout: Duration
) -> CommitResultView:
    """Return the result of a commit that has converged. Raises the error that matches any other result."""
    names = _sync_chain(daemon, request)
    result = CommitResultView(commit=commit, state=CommitState.PENDING, message="")

    def poll() -> PollResult:
        nonlocal result
        result = daemon.call(COMMIT_RESULT, CommitResultRequest(source=request.source, commit=commit))
        return PollResult({commit: describe_commit(result)}, result.state not in (CommitState.PENDING, CommitState.ROLLING))

    wait_with_progress(invocation, poll, timeout, "the deployment continues; run the command again to keep waiting")
    message = f"source {request.source}: {describe_commit(result)}"
    hint = f"run `stackd history {result.commit[:12]}` for details"
    match result.state:
        case CommitState.CONVERGED:
            return result
        case CommitState.BLOCKED:
            raise Refused("source.waits", message, hint="run `stackd status` to see how to continue")
        case CommitState.REFUSED:
            raise StackdError("source.commit.refused", message, hint="push a commit that corrects the error")
        case CommitState.ROLLED_BACK:
            raise RolledBack("rollout.rolled_back", message, hint=hint)
        case CommitState.SUPERSEDED:
            raise Superseded("rollout.superseded", message, hint="run `stackd history` to see the later commits")
        case _:
            error = RolloutFailed("rollout.failed", message, hint=hint)
            raise or_revert(daemon, error, lambda one: one.source in names and one.commit == result.commit)


def describe_commit(result: CommitResultView) -> str:
    included = f" (as part of {result.included_in[:12]})" if result.included_in else ""
    return f"{result.commit[:12]}{included}: {result.message}"


def _sync_chain(daemon: Daemon, request: SyncRequest) -> list[str]:
    """Sync the sources that the requested one follows, then that one, and return their names. An error is only a warning,
    because it may be that of a newer commit.
    """
    upstream = {one.name: one.after for one in daemon.call(STATUS, Empty()).sources}
    requests = [request]
    while (name := upstream.get(requests[0].source, "")) in upstream:
        requests.insert(0, SyncRequest(source=name, only_news=True))
    for one in requests:
        try:
            daemon.call(SYNC, one)
        except StackdError as error:
            if one.source not in upstream:
                raise
            if not isinstance(error, Unavailable):
                click.echo(f"warning: source {one.source}: {error.message}", err=True)
    return [one.source for one in requests]
