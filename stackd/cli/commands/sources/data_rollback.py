"""`stackd rollback --with-data`: return to an earlier revision, and to the snapshots that fit it."""

from __future__ import annotations

import click

from stackd.api.control.releases import START_STACK_DATA_ROLLBACK, RollbackStackRequest
from stackd.api.control.restores import (
    CANCEL_DATA_ROLLBACK,
    DATA_ROLLBACK,
    START_DATA_ROLLBACK,
    DataRollbackPreview,
    DataRollbackView,
)
from stackd.api.control.revisions import RollbackRevisionRequest
from stackd.api.control.service import SERVICES, ListRequest
from stackd.api.rpc.method import Empty
from stackd.base.time import Duration, Instant
from stackd.cli.core.errors import RolloutFailed, Superseded
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.formats import document
from stackd.cli.render.humanize import ago
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.verdict import RolloutExpectation, refusals_of, rollouts_of

_CONTINUES = "the rollback continues; run `stackd status` to follow it, or `stackd rollback --cancel` to end it"


def describe_returning_data(preview: DataRollbackPreview, now: Instant) -> str:
    return "\n".join(
        f"{one.volume} returns to snapshot {one.snapshot}, taken {ago(one.at, now)}. "
        f"Later writes are kept only in {one.kept[0]}."
        for one in preview.volumes
    )


def roll_back_with_data(
    daemon: Daemon, invocation: Invocation, request: RollbackRevisionRequest | RollbackStackRequest, timeout: Duration | None
) -> None:
    """Start the rollback and, unless `timeout` is None, wait until its services run."""
    earlier = daemon.call(SERVICES, ListRequest()).items
    if isinstance(request, RollbackStackRequest):
        found = daemon.call(START_STACK_DATA_ROLLBACK, request)
    else:
        found = daemon.call(START_DATA_ROLLBACK, request)
    if timeout is None:
        click.echo(f"Started: {_CONTINUES}.", err=True)
    else:
        found = _follow(daemon, invocation, found, timeout)
        for one in found.volumes:
            click.echo(f"Restored {one.volume}. The replaced data is in {' or '.join(one.kept)}.", err=True)
        names = " ".join(sorted({one.volume for one in found.volumes}))
        click.echo(f"Backups are paused. Check the data, then run `stackd backup resume {names}`.", err=True)
        expectation = RolloutExpectation(
            services=found.services, earlier_rollouts=rollouts_of(earlier), earlier_refusals=refusals_of(earlier)
        )
        wait_for(daemon, create_display(invocation), expectation, timeout)
    if invocation.as_json:
        click.echo(document("DataRollback", found))
    elif timeout is not None:
        click.echo(f"Rolled back to {found.commit[:12]} with its data.")


def _follow(daemon: Daemon, invocation: Invocation, started: DataRollbackView, timeout: Duration) -> DataRollbackView:
    found = started

    def poll() -> PollResult:
        nonlocal found
        found = daemon.call(DATA_ROLLBACK, Empty())
        if found.id != started.id:
            raise Superseded("rollback.data.busy", "another rollback with data has begun", hint="run `stackd status`")
        if found.error:
            hint = None if found.phase == "failed" else _CONTINUES
            raise RolloutFailed("rollback.data.failed", f"cannot roll back the data: {found.error}", hint=hint)
        return PollResult({"data": f"data: {found.step}"}, done=found.phase == "done")

    wait_with_progress(invocation, poll, timeout, _CONTINUES)
    return found


def cancel_rollback(daemon: Daemon, invocation: Invocation) -> None:
    found = daemon.call(CANCEL_DATA_ROLLBACK, Empty())
    click.echo(document("DataRollback", found) if invocation.as_json else found.error)
