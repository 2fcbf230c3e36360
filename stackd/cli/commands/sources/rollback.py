"""`stackd diff` and `stackd rollback`: compare two deployed revisions of the stacks, or roll back to an earlier one."""

from __future__ import annotations

import time

import click

from stackd.api.control.revisions import DIFF, ROLLBACK_REVISION, DiffRequest, RollbackRevisionRequest, RollbackRevisionResponse
from stackd.api.control.service import SERVICES, ListRequest
from stackd.base.formatting import format_short_duration
from stackd.base.time import Duration
from stackd.cli.commands.sources.history import change_line
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, wait_options
from stackd.cli.render.formats import document
from stackd.cli.render.humanize import count
from stackd.cli.wait.progress import create_display, wait_for
from stackd.cli.wait.verdict import RolloutExpectation, refusals_of, rollouts_of

_REVISION = 12


@click.command(epilog=example("stackd diff", "stackd diff 8c0d2e1f", "stackd diff 8c0d2e1f 3f2a91c0"))
@click.argument("before", metavar="[A]", required=False, default="")
@click.argument("after", metavar="[B]", required=False, default="")
@output_option("table", "json")
@host_option
@pass_invocation
def diff(invocation: Invocation, before: str, after: str) -> None:
    """Show the changes between two revisions.

    A and B are commit hashes or prefixes from `stackd history`. B defaults to the latest deployed revision, and A to the last
    converged revision before the current one. All stacks are compared.
    """
    with invocation.daemon() as daemon:
        found = daemon.call(DIFF, DiffRequest(before=before, after=after))
    if invocation.as_json:
        click.echo(document("Diff", found))
        return
    old, new = found.before.commit[:_REVISION], found.after.commit[:_REVISION]
    click.echo(f"{old} -> {new}: {count(len(found.changes), 'change')}")
    for change in found.changes:
        click.echo(f" {change_line(change)}")


@click.command(epilog=example("stackd rollback", "stackd rollback 8c0d2e1f", "stackd rollback --source shop --detach"))
@click.argument("revision", default="")
@click.option("--source", default="", metavar="NAME", help="Source to roll back; required if there are several.")
@click.option("--approve-prune", is_flag=True, help="Proceed even if the rollback removes most of the current stacks.")
@wait_options
@output_option("table", "json")
@host_option
@pass_invocation
def rollback(invocation: Invocation, revision: str, source: str, approve_prune: bool, detach: bool, timeout: Duration) -> None:
    """Roll back all stacks to an earlier revision.

    REVISION is a commit hash or prefix from `stackd history`; the default is the last converged revision before the current
    one. The source is held at that revision until it has a newer commit, or until `stackd source resume`. Volumes are not
    changed.
    """
    started = time.monotonic()
    request = RollbackRevisionRequest(revision=revision, source=source, approve_prune=approve_prune)
    with invocation.daemon() as daemon:
        earlier = daemon.call(SERVICES, ListRequest()).items
        done = daemon.call(ROLLBACK_REVISION, request)
        click.echo(_rollback_message(done), err=True)
        if not detach:
            expectation = RolloutExpectation(
                services=done.services,
                gone=done.gone,
                earlier_rollouts=rollouts_of(earlier),
                earlier_refusals=refusals_of(earlier),
                submissions=dict(zip(done.services, done.submissions, strict=True)),
            )
            wait_for(daemon, create_display(invocation), expectation, timeout)
    if invocation.as_json:
        click.echo(document("RollbackResult", {"changed": done.changed, "left": done.left, "revision": done.revision}))
    elif not detach:
        click.echo(f"Converged: {count(len(done.services), 'service')} in {format_short_duration(time.monotonic() - started)}.")


def _rollback_message(done: RollbackRevisionResponse) -> str:
    """Return a message that names the commit that the stacks were rolled back to, and says that syncing from git stays paused
    until there is a newer commit, if that applies.
    """
    to, source = done.revision.commit[:_REVISION], done.revision.source
    if not source or done.left == done.revision.commit:
        return f"Rolled back to {to}."
    return f"Rolled back to {to}. Source {source} is held there until it has a newer commit than {done.left[:_REVISION]}."
