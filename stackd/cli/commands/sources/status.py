"""`stackd status` and `stackd sync`: show whether the cluster matches its git repositories or directories, and trigger a
sync.
"""

from __future__ import annotations

import re
from functools import partial

import click
import msgspec

from stackd.api.control.service import SERVICES, STATUS, SYNC, ListRequest, SyncRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import BackupView, NameView, NewerImageView, SourceView, StatusView
from stackd.base.errors import Refused, StackdError
from stackd.base.time import Duration, Instant
from stackd.cli.commands.host.local_view import local_option, or_local_view, print_local_status
from stackd.cli.commands.sources.undo_drift import undo_drift
from stackd.cli.core.confirm import yes_option
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, timeout_option
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import document, table, truncate_middle
from stackd.cli.render.humanize import ago, count, format_expiry, parse_instant, yes_no
from stackd.cli.render.problems import problem_blocks, problem_lines
from stackd.cli.render.rehearsals import drill_lines
from stackd.cli.render.sources import skipped_files, source_row
from stackd.cli.targets import Resolver, Target, complete_target, hint_with, source_of
from stackd.cli.wait.commit import describe_commit, sync_commit
from stackd.cli.wait.sources import wait_for_sources
from stackd.cli.wait.urls import fetch_urls, url_lines

_REVISION = 12
_MESSAGE = 80


@click.command(epilog=example("stackd status", "stackd status shop", "stackd status -o json"))
@click.argument("name", metavar="[STACK|SERVICE]", required=False, shell_complete=complete_target)
@local_option
@output_option("table", "json")
@host_option
@pass_invocation
def status(invocation: Invocation, name: str | None, local: bool) -> None:
    """Show the sync status and health of sources and stacks.

    With a name, only that stack, or the stack of that service, is shown.
    """
    show_local = partial(print_local_status, invocation)
    if local:
        if name is not None:
            raise click.UsageError(f"--local shows the whole node; use `stackd ps --local {name}`")
        show_local()
        return
    with or_local_view(invocation, show_local), invocation.daemon() as daemon:
        found = daemon.call(STATUS, Empty())
        if name is not None:
            target = Resolver(daemon).require(name)
            found = _status_of_stack(found, target)
    if not (invocation.as_json or invocation.is_local):
        click.echo(f"Connection {invocation.describe_cluster()}")
    click.echo(document("Status", found) if invocation.as_json else format_status(found, invocation.now()))


def _status_of_stack(whole: StatusView, target: Target) -> StatusView:
    """Leave out the other stacks and their sources. Problems of nodes stay, because they may be the cause."""
    from stackd.manager.core.status_summary import summarize_status  # on demand: it imports the engine

    stacks = tuple(one for one in whole.stacks if one.name == target.stack)
    owners, services = {one.source for one in stacks}, set(target.service_names)
    sources = tuple(one for one in whole.sources if one.name in owners)
    problems = tuple(one for one in whole.problems or () if one.stack in ("", target.stack) and one.source in ("", *owners))
    held_back = tuple(one for one in whole.held_back if one == target.stack)
    return msgspec.structs.replace(
        whole,
        stacks=stacks,
        sources=sources,
        problems=None if whole.problems is None else problems,
        held_back=held_back,
        names=tuple(one for one in whole.names if one.service in services),
        newer_images=tuple(one for one in whole.newer_images if not services.isdisjoint(one.services)),
        **summarize_status(stacks, sources, problems, held_back)._asdict(),
    )


@click.command(
    epilog=example(
        "stackd sync", "stackd sync main --wait", "stackd sync main --wait --commit 3f2a91c0", "stackd sync --approve-prune"
    )
)
@click.argument("source", default="")
@click.option("--approve-prune", is_flag=True, help="Approve the stack removals that are waiting for confirmation.")
@click.option("--adopt", is_flag=True, help="Take over stacks that were deployed manually or by another git source.")
@click.option(
    "--abandon-volume",
    "abandoned",
    multiple=True,
    metavar="VOLUME",
    help="Deploy a commit even though its services get an empty volume in place of this one. The volume is not deleted.",
)
@click.option("--wait", is_flag=True, help="Wait until the services converge, or fail with the reason.")
@click.option("--commit", metavar="SHA", help="With --wait, report the result of this commit instead of the newest one.")
@yes_option
@timeout_option
@output_option("table", "json")
@host_option
@pass_invocation
def sync(
    invocation: Invocation,
    source: str,
    approve_prune: bool,
    adopt: bool,
    abandoned: tuple[str, ...],
    wait: bool,
    commit: str | None,
    yes: bool,
    timeout: Duration,
) -> None:
    """Sync sources now instead of at the next poll.

    SOURCE is a name from `stackd status`. Without it, all sources are synced.

    If an admin names the source of the cluster file, and neither waits nor approves anything, the changes by hand to what that
    file declares are listed and undone.

    With --commit, the command also waits for a promotion. A commit that was skipped or superseded succeeds only if a later one
    that still has its changes converges.
    """
    if adopt and not source:
        raise click.UsageError("--adopt requires a source name")
    request = SyncRequest(source=source, approve_prune=approve_prune, adopt=adopt, abandon_volumes=abandoned)
    if commit is not None:
        if not (wait and source):
            raise click.UsageError("--commit requires --wait and a source name")
        _sync_commit(invocation, request, commit.lower(), timeout)
        return
    with invocation.daemon() as daemon:
        earlier = daemon.call(SERVICES, ListRequest()).items if wait else ()
        try:
            found = daemon.call(SYNC, request)
        except StackdError as error:
            if error.code == "source.not_found" and (target := Resolver(daemon).find(source)) is not None:
                owner = source_of(daemon, target)
                error.hint = (
                    hint_with(source, [owner]) if owner else f"{target.stack} has no source; run `stackd apply -f FILE`"
                )
            raise
        if source and not wait and request == SyncRequest(source=source):
            found = undo_drift(daemon, invocation, source, found, yes=yes)
        synced = {one.name: one.seen for one in found.sources}
        if wait:
            wait_for_sources(daemon, invocation, source, earlier, timeout)
            found = daemon.call(STATUS, Empty())
        stacks = (one.name for one in found.stacks if one.source and source in ("", one.source))
        urls = fetch_urls(daemon, stacks) if wait else ()
    if invocation.as_json:
        click.echo(document("Status", msgspec.structs.asdict(found) | {"urls": urls} if wait else found))
    else:
        click.echo("\n".join((format_status(found, invocation.now()), *(("", "URLs:", *url_lines(urls)) if urls else ()))))
    for one in found.sources:
        if one.error and source in ("", one.name):
            raise StackdError(one.error_code or "source.error", f"source {one.name}: {one.error}")
        is_newer = one.seen != synced.get(one.name)  # the late image of a newer commit is no result of this sync
        if wait and (one.awaits or any(not (is_newer and waiting.image) for waiting in one.waits)) and source in ("", one.name):
            what = ", ".join(waiting.stack for waiting in one.waits if waiting.stack) or one.awaits[:_REVISION]
            hint = f"run `stackd source inspect {one.name}` for the reason, or `stackd approve {one.name}` to deploy it"
            raise Refused("source.waits", f"source {one.name}: {what} is waiting to be deployed", hint=hint)
        if wait and one.promotion is not None and source in ("", one.name):
            raise Refused(
                "source.waits",
                f"source {one.name} {one.promotion.message}",
                hint="run `stackd status` later to see whether the commit has been deployed",
            )


def _sync_commit(invocation: Invocation, request: SyncRequest, commit: str, timeout: Duration) -> None:
    if not re.fullmatch("[0-9a-f]{7,64}", commit):
        raise click.UsageError('--commit needs at least 7 digits of a commit ID, such as "$(git rev-parse HEAD)"')
    with invocation.daemon() as daemon:
        result = sync_commit(daemon, invocation, request, commit, timeout)
        found = daemon.call(STATUS, Empty())
        urls = fetch_urls(daemon, (one.name for one in found.stacks if one.source == request.source))
    for problem in found.problems or ():
        if (problem.kind, problem.source) == ("image", request.source):
            click.echo(problem_lines(problem, invocation.now()), err=True)
    if invocation.as_json:
        click.echo(document("Status", msgspec.structs.asdict(found) | {"urls": urls, "commit": result}))
    else:
        click.echo("\n".join((f"Converged on {request.source}: {describe_commit(result)}.", *url_lines(urls))))


def format_status(status: StatusView, now: Instant) -> str:
    """Format the complete output of `stackd status`."""
    blocks = [_summary_lines(status, now), *problem_blocks(status, now)]
    if status.sources:
        blocks.append(_source_table(status.sources, now))
    blocks += [skipped_files(source) for source in status.sources if source.skipped]
    blocks.append(_stack_table(status) if status.stacks else "No stacks are deployed.")
    if status.newer_images:
        blocks.append("\n".join(map(_newer_image_line, status.newer_images)))
    if status.names:
        blocks.append(table(("NAME", "SERVICE", "HTTPS", "MESSAGE"), [_name_row(one, now) for one in status.names]))
    return wrap("\n\n".join(blocks))


def _newer_image_line(image: NewerImageView) -> str:
    """Format a notice that a newer image is available. It lists the services on the old image, and a command to update the
    first of them.
    """
    command = f"`stackd service update --image {image.image} {image.services[0]}`"
    return f"Newer image: {image.image} ({', '.join(image.services)}); to update, run {command}"


def _summary_lines(status: StatusView, now: Instant) -> str:
    nodes = f"{count(status.nodes, 'node')}, {status.nodes_ready} ready"
    leader = f", leader {status.leader}" if status.leader else ""
    held = f" (removal held back: {', '.join(status.held_back)})" if status.held_back else ""
    return "\n".join(
        (
            f"Cluster    {status.cluster_id} ({nodes}{leader})",
            f"Sync       {status.sync}{held}",
            f"Health     {status.health}",
            f"Converged  {yes_no(status.converged)}",
            *([f"Backups    {_backups(status.backups, now)}"] if status.backups else []),
            *drill_lines(status.stacks, now),
        )
    )


def _backups(backups: tuple[BackupView, ...], now: Instant) -> str:
    """Summarize volume backups: the number of volumes, the longest time since any volume's last backup, and how many were never
    backed up.
    """
    never = sum(one.at is None for one in backups)
    made = [one.at for one in backups if one.at is not None]
    parts = [count(len(backups), "volume")]
    parts += [f"oldest backup {ago(min(made), now)}"] if made else []
    return ", ".join([*parts, f"{never} never backed up"] if never else parts)


def _source_table(sources: tuple[SourceView, ...], now: Instant) -> str:
    return table(("SOURCE", "KIND", "LOCATION", "REVISION", "STATE", "LAST LOOK"), [source_row(one, now) for one in sources])


def _name_row(one: NameView, now: Instant) -> tuple[str, ...]:
    """Return the `stackd status` table row for a host name that the HTTP ingress serves: its backend service and the state of
    its HTTPS certificate. The expiry date is in UTC, as the CA issued it.
    """
    is_valid = one.https_until is not None and parse_instant(one.https_until) > now
    https = (
        f"until {one.https_until[:10]}"
        if is_valid and one.https_until
        else format_expiry(one.https_until, now) or yes_no(one.https)
    )
    renews = f"renews about {one.https_renews_at[:10]}" if is_valid and one.https_renews_at else ""
    return one.name, f"{one.service}:{one.port}", https, one.message or renews


def _stack_table(status: StatusView) -> str:
    rows = [
        (
            stack.name,
            str(stack.services),
            stack.sync,
            stack.health,
            yes_no(stack.converged),
            stack.revision[:_REVISION],
            stack.file,
            truncate_middle(stack.message, _MESSAGE),
        )
        for stack in status.stacks
    ]
    return table(("STACK", "SERVICES", "SYNC", "HEALTH", "CONVERGED", "REVISION", "FILE", "MESSAGE"), rows)
