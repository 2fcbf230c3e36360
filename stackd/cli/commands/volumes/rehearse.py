"""`stackd rehearse`: run an isolated copy of a stack on its latest backups."""

from __future__ import annotations

import click

from stackd.api.control.restores import REHEARSAL, REHEARSE, STOP_REHEARSAL, RehearsalRequest, RehearseRequest, StackRequest
from stackd.api.views import RehearsalView
from stackd.base.errors import StackdError
from stackd.base.time import Duration
from stackd.cli.core.errors import RolloutFailed
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import DURATION, example, host_option, output_option
from stackd.cli.render.formats import document
from stackd.cli.render.rehearsals import rehearsal_text
from stackd.cli.wait.poll import PollResult, wait_with_progress


@click.command(
    epilog=example(
        "stackd rehearse shop", "stackd rehearse shop --ref new-search --service migrate", "stackd rehearse shop --last"
    )
)
@click.argument("stack")
@click.option("--ref", metavar="BRANCH", help="Run the stack as merging this branch would make it. Needs an admin.")
@click.option(
    "--service", "services", multiple=True, metavar="NAME", help="Run only this service and its dependencies. Repeatable."
)
@click.option("--check", default="", metavar="JOB", help="Run this job last.")
@click.option("--time-limit", type=DURATION, help="Fail if the rehearsal takes longer. The default is the stack's, or 30m.")
@click.option("--last", is_flag=True, help="Show or follow the latest rehearsal instead of starting one.")
@click.option("--stop", is_flag=True, help="End the rehearsal in progress, and remove its copy.")
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the result.")
@output_option("table", "json")
@host_option
@pass_invocation
def rehearse(
    invocation: Invocation,
    stack: str,
    ref: str | None,
    services: tuple[str, ...],
    check: str,
    time_limit: Duration | None,
    last: bool,
    stop: bool,
    detach: bool,
) -> None:
    """Run an isolated copy of a stack on its latest backups.

    This proves that the backups can be restored or, with --ref, tests a migration on real data. The copy can reach nothing
    outside itself, and is removed afterwards. The exit code is 5 if it fails, and 1 if it can't be run.
    """
    if time_limit == 0:
        raise click.UsageError("--time-limit must be above 0")
    request = RehearseRequest(name=stack, ref=ref or "", services=services, check=check, timeout_ns=time_limit or Duration(0))
    if last + stop + (request != RehearseRequest(name=stack)) > 1:
        raise click.UsageError("--last and --stop cannot be combined with each other, or with the options of a new rehearsal")
    with invocation.daemon() as daemon:
        if stop:
            found = daemon.call(STOP_REHEARSAL, StackRequest(name=stack))
        else:
            found = daemon.call(REHEARSAL, RehearsalRequest(name=stack)) if last else daemon.call(REHEARSE, request)
        if not (detach or found.finished_at):
            found = _follow(daemon, invocation, found)
    click.echo(document("Rehearsal", found) if invocation.as_json else rehearsal_text(found, invocation.now()))
    if found.state == "failed":
        raise RolloutFailed("rehearsal.failed", f"the rehearsal failed: {found.message}; {stack} is unchanged")
    if found.state == "not-run" and not stop:
        raise StackdError("rehearsal.refused", f"the rehearsal of {stack} was not run: {found.message}")


def _follow(daemon: Daemon, invocation: Invocation, found: RehearsalView) -> RehearsalView:
    def poll() -> PollResult:
        nonlocal found
        found = daemon.call(REHEARSAL, RehearsalRequest(name=found.stack, id=found.id))
        line = f"{found.copy}: {found.state}" + (f" on {found.node}" if found.node else "")
        return PollResult({found.copy: line}, done=bool(found.finished_at))

    wait_with_progress(invocation, poll, Duration(0), f"the rehearsal continues; run `stackd rehearse {found.stack} --last`")
    return found
