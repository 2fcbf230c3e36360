"""`stackd source`: the repositories and directories that the cluster follows."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import click

from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.control.sources import (
    PUT_SOURCE,
    REMOVE_SOURCE,
    RESUME_SOURCE,
    SOURCES,
    SUSPEND_SOURCE,
    TRY_NEWS,
    PutSourceRequest,
    RemoveSourceRequest,
    ResumeSourceRequest,
    SuspendSourceRequest,
    TryNewsRequest,
)
from stackd.api.rpc.method import Empty
from stackd.api.views import SourceView
from stackd.base.errors import NotFound, StackdError
from stackd.base.time import SECOND, Duration
from stackd.cli.commands.sources.git_options import repository_options, typed_url
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import DurationType, example, host_option, output_option
from stackd.cli.render.formats import list_document, table
from stackd.cli.render.lists import print_list
from stackd.cli.render.sources import source_page, source_table
from stackd.gitops.advice import advice_on_git
from stackd.gitops.credentials import NO_CREDENTIALS

_DETACH = click.option("--detach", is_flag=True, help="Return once it is stored, without waiting for the first look.")


@click.group(
    cls=Group,
    epilog=example(
        "stackd source add infra --git https://git.example.org/ops.git --ref main --path stacks",
        "stackd source suspend infra --reason 'moving the database' --until 2h",
    ),
)
def source() -> None:
    """Show and change what the cluster follows.

    A source is a git repository that every manager can read, or the directory of one node (`stackd up DIR` names it).
    """


@source.command(epilog=example("stackd source ls", "stackd source ls -o json"))
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List sources."""
    with invocation.daemon() as daemon:
        found = daemon.call(SOURCES, Empty()).items
    print_list(invocation, "SourceList", found, lambda wide: source_table(found, invocation.now(), wide=wide))


@source.command(epilog=example("stackd source inspect infra"))
@click.argument("name")
@output_option("table", "json")
@host_option
@pass_invocation
def inspect(invocation: Invocation, name: str) -> None:
    """Show one source: where it leads, what has come of it, which stacks it owns."""
    with invocation.daemon() as daemon:
        one = _named(daemon, name)
    _show(invocation, one)


@source.command(
    epilog=example(
        "stackd source add infra --git https://git.example.org/ops.git",
        "stackd source add infra --git git@git.example.org:ops.git --ssh-key deploy_key --known-hosts git_host",
        "stackd source add infra --git https://git.example.org/ops.git --token-file - < token",
    )
)
@click.argument("name")
@click.option("--git", required=True, metavar="URL", help="The repository: https, ssh, or a path on this host.")
@repository_options
@_DETACH
@output_option("table", "json")
@host_option
@pass_invocation
def add(invocation: Invocation, name: str, git: str, said: dict[str, Any], detach: bool) -> None:
    """Follow a git repository.

    The cluster keeps what opens it, encrypted, and shows it to nobody. A stack that belongs to another source stays there until
    `stackd sync NAME --adopt`.
    """
    _put(invocation, PutSourceRequest(name=name, new=True, git=typed_url(git), **said), detach=detach)


@source.command(epilog=example("stackd source update infra --ref release", "stackd source update infra --token-file new_token"))
@click.argument("name")
@click.option("--git", metavar="URL", help="Another repository; stacks that it lacks are kept until that is approved.")
@repository_options
@click.option("--no-credentials", is_flag=True, help="Forget the key, token or certificate.")
@click.option("--no-signers", is_flag=True, help="Commits need no signature any more.")
@click.option("--no-allow", is_flag=True, help="Its stacks may use of hosts what the cluster allows, and nothing else.")
@_DETACH
@output_option("table", "json")
@host_option
@pass_invocation
def update(
    invocation: Invocation,
    name: str,
    git: str | None,
    said: dict[str, Any],
    no_credentials: bool,
    no_signers: bool,
    no_allow: bool,
    detach: bool,
) -> None:
    """Change where a source leads or what opens it; the rest stays."""
    if no_credentials and "credentials" in said:
        raise click.UsageError("--no-credentials goes without a key, token or certificate")
    if no_credentials:
        said["credentials"] = NO_CREDENTIALS
    if no_signers and "signers" in said:
        raise click.UsageError("--no-signers goes without --signers")
    if no_signers:
        said["signers"] = ""
    if no_allow and "allowed" in said:
        raise click.UsageError("--no-allow goes without --allow")
    if no_allow:
        said["default_allowed"] = True
    if git is not None:
        said["git"] = typed_url(git)
    if not said:
        raise click.UsageError("say what to change: --git, --ref, --path, --interval or what opens it")
    _put(invocation, PutSourceRequest(name=name, **said), detach=detach)


@source.command(epilog=example("stackd source rm infra", "stackd source rm infra --with-stacks"))
@click.argument("names", nargs=-1, required=True)
@click.option("--with-stacks", is_flag=True, help="Also remove the stacks that came from it (volumes stay).")
@host_option
@pass_invocation
def rm(invocation: Invocation, names: tuple[str, ...], with_stacks: bool) -> None:
    """Follow sources no longer. Their stacks run on, and belong to nobody."""
    with invocation.daemon() as daemon:
        for name in names:
            daemon.call(REMOVE_SOURCE, RemoveSourceRequest(name=name, with_stacks=with_stacks))
            click.echo(name)


class _Until(DurationType):
    """A duration from now on, or a point in time."""

    name = "time"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Duration:
        try:
            at = datetime.fromisoformat(str(value)).astimezone()
        except ValueError:
            return super().convert(value, param, ctx)
        left = Duration(round((at.timestamp() - datetime.now().timestamp()) * SECOND))
        if left <= 0:
            self.fail(f"{value} is over", param, ctx)
        return left


@source.command(
    epilog=example("stackd source suspend infra", "stackd source suspend infra --reason 'moving the database' --until 2h")
)
@click.argument("name")
@click.option("--reason", default="", metavar="TEXT", help="Why; `stackd status` shows it.")
@click.option("--until", type=_Until(), metavar="TIME", help="Go on after this time (2h), or at it (2027-01-31T08:00).")
@output_option("table", "json")
@host_option
@pass_invocation
def suspend(invocation: Invocation, name: str, reason: str, until: Duration | None) -> None:
    """Follow a source no longer for a while.

    New commits wait. Rollouts that have begun go on (`stackd service pause` stops one), and tasks that fail are replaced as
    always.
    """
    with invocation.daemon() as daemon:
        _show(invocation, daemon.call(SUSPEND_SOURCE, SuspendSourceRequest(name=name, reason=reason, span_ns=until or 0)))


@source.command(epilog=example("stackd source resume infra"))
@click.argument("name")
@output_option("table", "json")
@host_option
@pass_invocation
def resume(invocation: Invocation, name: str) -> None:
    """Follow a suspended source again, from its newest commit on."""
    with invocation.daemon() as daemon:
        _show(invocation, daemon.call(RESUME_SOURCE, ResumeSourceRequest(name=name)))


@source.command(epilog=example("stackd source notify infra"))
@click.argument("name")
@output_option("table", "json")
@host_option
@pass_invocation
@click.pass_context
def notify(ctx: click.Context, invocation: Invocation, name: str) -> None:
    """Send a test message to everybody whom the settings of a source name.

    These are the secrets under `notify` in its .stackd.yaml. Exit code 1 if somebody can't be told.
    """
    with invocation.daemon() as daemon:
        found = daemon.call(TRY_NEWS, TryNewsRequest(name=name)).items
    if invocation.as_json:
        click.echo(list_document("ToldList", found))
    else:
        rows = [(one.name, f"{one.error}{f' ({one.hint})' if one.hint else ''}" or "told") for one in found]
        click.echo(table(("TARGET", "RESULT"), rows))
    if any(one.error for one in found):
        ctx.exit(1)


def _put(invocation: Invocation, request: PutSourceRequest, *, detach: bool) -> None:
    """Store it, and show what the first look has come to: a wrong key should be known now, not later."""
    trouble: StackdError | None = None
    with invocation.daemon() as daemon:
        one = daemon.call(PUT_SOURCE, request)
        if not detach and one.suspended is None:
            try:
                daemon.call(SYNC, SyncRequest(source=request.name))
            except StackdError as error:
                trouble = error
            one = _named(daemon, request.name)
    _show(invocation, one)
    if trouble is not None:
        hint = trouble.hint or advice_on_git(request.name, trouble.code, trouble.message)
        raise StackdError(
            trouble.code,
            f"source {request.name} is stored, but can't be deployed yet: {trouble.message}",
            hint=hint or f"`stackd source update {request.name}` changes it",
        )


def _named(daemon: Daemon, name: str) -> SourceView:
    found = next((one for one in daemon.call(SOURCES, Empty()).items if one.name == name), None)
    if found is None:
        raise NotFound("source.not_found", f'there is no source "{name}"', hint="`stackd source ls` lists them")
    return found


def _show(invocation: Invocation, one: SourceView) -> None:
    click.echo(list_document("SourceList", (one,)) if invocation.as_json else source_page(one, invocation.now()))
