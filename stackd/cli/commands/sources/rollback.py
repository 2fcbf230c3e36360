"""`stackd diff` and `stackd rollback`: compare two deployed revisions of the stacks, or roll back to an earlier one."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

import click
import msgspec

from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.control.restores import PREVIEW_DATA_ROLLBACK
from stackd.api.control.revisions import (
    DIFF,
    PREVIEW_ROLLBACK,
    ROLLBACK_REVISION,
    DiffRequest,
    RevisionView,
    RollbackPreview,
    RollbackRevisionRequest,
    RollbackRevisionResponse,
)
from stackd.api.control.service import HISTORY, SERVICES, HistoryRequest, ListRequest
from stackd.base.errors import NotFound, StackdError
from stackd.base.formatting import format_short_duration
from stackd.base.time import Duration
from stackd.cli.commands.sources.data_rollback import cancel_rollback, describe_returning_data, roll_back_with_data
from stackd.cli.commands.sources.history import change_line
from stackd.cli.commands.stacks.source_plan import waiting_source
from stackd.cli.core.confirm import confirm, will_ask, yes_option
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, wait_options
from stackd.cli.render.formats import document
from stackd.cli.render.humanize import count
from stackd.cli.render.plan import plan_text
from stackd.cli.targets import Resolver, Target, hint_with, source_of
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.verdict import RolloutExpectation, refusals_of, rollouts_of

_REVISION = 12
_COMMITS_SHOWN = 10


@click.command(
    epilog=example("stackd diff", "stackd diff 8c0d2e1f", "stackd diff 8c0d2e1f 3f2a91c0", "stackd diff staging production")
)
@click.argument("before", metavar="[A]", required=False, default="")
@click.argument("after", metavar="[B]", required=False, default="")
@output_option("table", "json")
@host_option
@pass_invocation
def diff(invocation: Invocation, before: str, after: str) -> None:
    """Show the changes between two revisions or sources.

    A and B are commit hashes or prefixes from `stackd history`. B defaults to the latest deployed revision, and A to the last
    converged revision before the current one. All stacks are compared. If only A is given, and it is a commit that is waiting
    to be deployed, the changes that it would make are shown.

    The name of a source stands for its latest revision, unless a revision has that name.
    """
    with invocation.daemon() as daemon:
        try:
            found = daemon.call(DIFF, DiffRequest(before=before, after=after))
        except NotFound as error:
            if after or not before or (source := waiting_source(daemon, before)) is None:
                if (target := Resolver(daemon).find(before)) is not None:
                    owner = source_of(daemon, target)
                    pending = f"stackd plan --source {owner}" if owner else "stackd plan ."
                    error.hint = f"run `{pending}` for pending changes, or `stackd history {target.stack}` for past ones"
                raise
            plan = daemon.call(PLAN_SOURCE, PlanSourceRequest(source=source.name, commit=source.seen))
            click.echo(document("Plan", plan) if invocation.as_json else plan_text(plan))
            return
    if invocation.as_json:
        click.echo(document("Diff", found))
        return
    old, new = found.before.commit[:_REVISION], found.after.commit[:_REVISION]
    if found.before.source != found.after.source:
        old, new = f"{found.before.source} {old}".strip(), f"{found.after.source} {new}".strip()
    click.echo(f"{old} -> {new}: {count(len(found.changes), 'change')}")
    for change in found.changes:
        click.echo(f" {change_line(change)}")


@click.command(
    epilog=example(
        "stackd rollback",
        "stackd rollback --dry-run",
        "stackd rollback 8c0d2e1f",
        "stackd rollback --with-data",
        "stackd rollback --source shop --yes --detach",
    )
)
@click.argument("revision", default="")
@click.option("--source", default="", metavar="NAME", help="Git source to roll back; required if there are several.")
@click.option("--approve-prune", is_flag=True, help="Proceed even if the rollback removes most of the current stacks.")
@click.option("--with-data", is_flag=True, help="Also restore the snapshots that `backup.before_update` took. Needs an admin.")
@click.option("--cancel", is_flag=True, help="End a rollback with data that is in progress.")
@click.option("--dry-run", is_flag=True, help="Only show what the rollback would change.")
@yes_option
@wait_options
@output_option("table", "json")
@host_option
@pass_invocation
def rollback(
    invocation: Invocation,
    revision: str,
    source: str,
    approve_prune: bool,
    with_data: bool,
    cancel: bool,
    dry_run: bool,
    yes: bool,
    detach: bool,
    timeout: Duration,
) -> None:
    """Roll back all stacks to an earlier revision.

    REVISION is a commit hash or prefix from `stackd history`; the default is the last revision before the current one whose
    services all ran. The changes are shown first, and on a terminal you are asked to confirm them. The git source stays at that
    revision until it has a newer commit, or until `stackd source resume`. Only --with-data changes volumes.
    """
    request = RollbackRevisionRequest(revision=revision, source=source, approve_prune=approve_prune)
    if cancel and (dry_run or request != RollbackRevisionRequest()):
        raise click.UsageError("--cancel cannot be combined with a revision, --source, --approve-prune or --dry-run")
    with invocation.daemon() as daemon, _hinting_at_owner(daemon, revision):
        if cancel:
            cancel_rollback(daemon, invocation)
            return
        if with_data:
            request = _previewed_with_data(daemon, invocation, request, dry_run=dry_run)
            if not dry_run:
                confirm(invocation, "Stop the services that use the data, and roll back?", yes=yes)
                roll_back_with_data(daemon, invocation, request, None if detach else timeout)
            return
        if dry_run:
            preview = daemon.call(PREVIEW_ROLLBACK, request)
            click.echo(document("RollbackPreview", preview) if invocation.as_json else _format_preview(preview))
            return
        request = _confirmed(daemon, invocation, request, yes=yes)
        started = time.monotonic()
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
                revisions=(done.revision.id,) if done.changed else (),
            )
            wait_for(daemon, create_display(invocation), expectation, timeout)
    if invocation.as_json:
        click.echo(document("RollbackResult", {"changed": done.changed, "left": done.left, "revision": done.revision}))
    elif not detach:
        click.echo(f"Converged: {count(len(done.services), 'service')} in {format_short_duration(time.monotonic() - started)}.")


@contextmanager
def _hinting_at_owner(daemon: Daemon, name: str) -> Iterator[None]:
    """Suggest the right rollback if a revision's name is that of a stack or service. It may change other stacks too."""
    try:
        yield
    except NotFound as error:
        if (target := Resolver(daemon).find(name)) is None:
            raise
        if source := source_of(daemon, target):
            error.hint = f"this rolls back all stacks of its source: {hint_with(name, [f'--source={source}'])}"
        elif not target.is_stack:
            error.hint = f"run `stackd service rollback {target.service_names[0]}`"
        elif earlier := [one.id for one in _revisions_of(daemon, target)[1:] if one.result == "converged"]:
            error.hint = hint_with(name, earlier[:1])
        else:
            error.hint = f"{target.name} has no earlier revision that worked; see `stackd history {target.name}`"
        raise


def _revisions_of(daemon: Daemon, target: Target) -> list[RevisionView]:
    return [one for one in daemon.call(HISTORY, HistoryRequest(limit=0)).items if target.stack in one.stacks]


def _confirmed(
    daemon: Daemon, invocation: Invocation, request: RollbackRevisionRequest, *, yes: bool
) -> RollbackRevisionRequest:
    """Show what a rollback will change, and ask for confirmation on a terminal. Return the request for that rollback."""
    try:
        preview = daemon.call(PREVIEW_ROLLBACK, request)
    except StackdError as error:
        if error.code != "api.method.unknown":
            raise
        click.echo("warning: the manager runs an older stackd, which cannot show the changes in advance", err=True)
        confirm(invocation, "Roll back?", yes=yes)
        return request
    click.echo(_format_preview(preview), err=True)
    confirm(invocation, f"Roll back to {preview.target.commit[:_REVISION]}?", yes=yes)
    latest = preview.latest if will_ask(invocation, yes=yes) else ""
    return msgspec.structs.replace(request, revision=preview.target.id, latest=latest)


def _previewed_with_data(
    daemon: Daemon, invocation: Invocation, request: RollbackRevisionRequest, *, dry_run: bool
) -> RollbackRevisionRequest:
    """Show what a rollback with data will change, and return the request for exactly that."""
    preview = daemon.call(PREVIEW_DATA_ROLLBACK, request)
    text = f"{_format_preview(preview.rollback)}\n{describe_returning_data(preview, invocation.now())}"
    click.echo(document("DataRollbackPreview", preview) if dry_run and invocation.as_json else text, err=not dry_run)
    return msgspec.structs.replace(request, revision=preview.rollback.target.id, latest=preview.rollback.latest)


def _format_preview(preview: RollbackPreview) -> str:
    """Format the target of a rollback, the commits that it undoes, its changes and its warnings."""
    lines = [f"Rollback to {_describe(preview.target)}"]
    lines += [f"     undoes {_describe(one)}" for one in preview.skipped[:_COMMITS_SHOWN]]
    if (more := len(preview.skipped) - _COMMITS_SHOWN) > 0:
        lines.append(f"     and {count(more, 'more revision')}")
    lines += [f" {change_line(change)}" for change in preview.changes] or ["No running service changes."]
    return "\n".join((*lines, *(f"warning: {warning}" for warning in preview.warnings)))


def _describe(revision: RevisionView) -> str:
    return f"{revision.commit[:_REVISION]} ({revision.result.replace('_', ' ')}) {revision.subject}".rstrip()


def _rollback_message(done: RollbackRevisionResponse) -> str:
    """Return a message that names the commit that the stacks were rolled back to, and says that syncing from git stays paused
    until there is a newer commit, if that applies.
    """
    to, source = done.revision.commit[:_REVISION], done.revision.source
    if not source or done.left == done.revision.commit:
        return f"Rolled back to {to}."
    return (
        f"Rolled back to {to}. Source {source} is held at that revision until it has a newer commit than "
        f"{done.left[:_REVISION]}."
    )
