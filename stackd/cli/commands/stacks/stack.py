"""`stackd stack`: list, deploy and remove stacks."""

from __future__ import annotations

import click

from stackd.api.control.service import REMOVE_STACK, SERVICES, STACKS, TASKS, ListRequest, NameRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import StackView
from stackd.cli.commands.stacks.deploy import deploy
from stackd.cli.core.confirm import confirm, yes_option
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, override_option
from stackd.cli.render.formats import list_document, table
from stackd.cli.render.humanize import SHORT_ID, ago, yes_no
from stackd.cli.render.lists import print_services, print_tasks, services_of

_COLUMNS = ("NAME", "SERVICES", "SOURCE", "SYNC", "HEALTH", "CONVERGED")


@click.group(cls=Group, aliases={"up": "deploy", "down": "rm"}, epilog=example("stackd stack ls", "stackd stack ps shop"))
def stack() -> None:
    """Manage stacks."""


stack.add_command(deploy)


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
        case "wide":
            now = invocation.now()
            rows = ((*_row(one), one.file, one.revision[:SHORT_ID], ago(one.updated_at, now), one.message) for one in stacks)
            click.echo(table((*_COLUMNS, "FILE", "REVISION", "UPDATED", "MESSAGE"), rows))
        case _:
            click.echo(table(_COLUMNS, map(_row, stacks)))


def _row(one: StackView) -> tuple[str, ...]:
    return (one.name, str(one.services), one.source, one.sync, one.health, yes_no(one.converged))


@stack.command(epilog=example("stackd stack services shop"))
@click.argument("name")
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def services(invocation: Invocation, name: str) -> None:
    """List the services in a stack."""
    with invocation.daemon() as daemon:
        found = daemon.call(SERVICES, ListRequest(stack=name)).items
    print_services(invocation, found)


@stack.command(epilog=example("stackd stack ps shop", "stackd stack ps shop --no-history -o wide"))
@click.argument("name")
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
@click.argument("names", nargs=-1, required=True)
@override_option
@yes_option
@host_option
@pass_invocation
def rm(invocation: Invocation, names: tuple[str, ...], override: bool, yes: bool) -> None:
    """Remove one or more stacks. Volumes are kept."""
    confirm(invocation, f"Stop and remove all services of {', '.join(names)}? Volumes are kept.", yes=yes)
    with invocation.daemon() as daemon:
        for name in names:
            daemon.call(REMOVE_STACK, NameRequest(name=name, override=override))
            click.echo(name)
