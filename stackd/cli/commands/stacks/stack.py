"""`stackd stack`: list, deploy and remove stacks."""

from __future__ import annotations

import click

from stackd.api.control.service import REMOVE_STACK, SERVICES, STACKS, STATUS, TASKS, ListRequest, NameRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import StackView
from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Instant
from stackd.cli.commands.services.lifecycle import restart, start, stop
from stackd.cli.commands.stacks.deploy import deploy
from stackd.cli.core.confirm import will_ask, yes_option
from stackd.cli.core.groups import LazyGroup
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, override_option
from stackd.cli.removal import confirm_stack_removal, owned_stack_hint
from stackd.cli.render.formats import list_document, table
from stackd.cli.render.humanize import SHORT_ID, ago, human_duration, parse_instant, yes_no
from stackd.cli.render.lists import print_services, print_tasks, services_of
from stackd.cli.render.results import report, result_option
from stackd.cli.targets import complete_target

_COLUMNS = ("NAME", "SERVICES", "SOURCE", "SYNC", "HEALTH", "CONVERGED")


@click.group(
    cls=LazyGroup,
    commands_at={"hand-back": "stackd.cli.commands.takeover.hand_back:hand_back"},
    aliases={"up": "deploy", "down": "rm"},
    epilog=example("stackd stack ls", "stackd stack ps shop"),
)
def stack() -> None:
    """Manage stacks."""


stack.add_command(deploy)
stack.add_command(restart)
stack.add_command(stop)
stack.add_command(start)


@stack.command(epilog=example("stackd stack ls"))
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List stacks."""
    with invocation.daemon() as daemon:
        stacks = daemon.call(STACKS, Empty()).items
    match invocation.output:
        case "json":
            click.echo(list_document("StackList", stacks))
        case "name":
            for one in stacks:
                click.echo(one.name)
        case form:
            click.echo(_stack_table(stacks, invocation.now(), wide=form == "wide"))


def _stack_table(stacks: tuple[StackView, ...], now: Instant, *, wide: bool) -> str:
    """Format the list of stacks. The columns for environments and previews appear only if a stack has an environment or is a
    temporary preview.
    """
    headers: tuple[str, ...] = _COLUMNS
    rows = [_row(one) for one in stacks]
    if any(one.environment or one.preview for one in stacks):
        headers = (*headers, "ENVIRONMENT", "EXPIRES")
        rows = [(*row, one.environment, _expiry(one, now)) for row, one in zip(rows, stacks, strict=True)]
    if wide:
        headers = (*headers, "FILE", "REVISION", "UPDATED", "MESSAGE")
        rows = [
            (*row, one.file, one.revision[:SHORT_ID], ago(one.updated_at, now), one.message)
            for row, one in zip(rows, stacks, strict=True)
        ]
    return table(headers, rows)


def _expiry(one: StackView, now: Instant) -> str:
    return f"in {human_duration((parse_instant(one.preview.expires_at) - now) / SECOND).lower()}" if one.preview else ""


def _row(one: StackView) -> tuple[str, ...]:
    return (one.name, str(one.services), one.source, one.sync, one.health, yes_no(one.converged))


@stack.command(epilog=example("stackd stack services shop"))
@click.argument("name", shell_complete=complete_target)
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def services(invocation: Invocation, name: str) -> None:
    """List the services in a stack."""
    with invocation.daemon() as daemon:
        found = daemon.call(SERVICES, ListRequest(stack=name)).items
    print_services(invocation, found)


@stack.command(epilog=example("stackd stack ps shop", "stackd stack ps shop --no-history -o wide"))
@click.argument("name", shell_complete=complete_target)
@click.option("--no-history", is_flag=True, help="Hide finished tasks.")
@click.option("--no-trunc", is_flag=True, help="Don't truncate IDs and errors.")
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def ps(invocation: Invocation, name: str, no_history: bool, no_trunc: bool) -> None:
    """List the tasks in a stack."""
    with invocation.daemon() as daemon:
        tasks = daemon.call(TASKS, ListRequest(stack=name, history=not no_history)).items
        found = services_of(daemon, tasks)
    print_tasks(invocation, tasks, found, no_trunc=no_trunc)


@stack.command(epilog=example("stackd stack rm shop"))
@click.argument("names", nargs=-1, required=True, shell_complete=complete_target)
@override_option
@yes_option
@result_option
@host_option
@pass_invocation
def rm(invocation: Invocation, names: tuple[str, ...], override: bool, yes: bool) -> None:
    """Remove one or more stacks. Volumes are kept, except those of stacks that were deployed with --preview.

    To remove an application that a source deploys, run `stackd source rm SOURCE --with-stacks`.
    """
    with invocation.daemon() as daemon:
        if will_ask(invocation, yes=yes):
            confirm_stack_removal(invocation, daemon, names, override=override)
        for name in names:
            try:
                daemon.call(REMOVE_STACK, NameRequest(name=name, override=override))
            except StackdError as error:
                if error.code == "deploy.owned":
                    error.hint = owned_stack_hint(daemon.call(STATUS, Empty()), name)
                raise
            report(name)
