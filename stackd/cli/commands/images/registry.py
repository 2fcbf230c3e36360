"""`stackd registry`: the cluster's logins to registries of images. What they hold is never shown."""

from __future__ import annotations

import sys

import click

from stackd.api.control.registries import LOG_IN, LOG_OUT, REGISTRIES, LoginRequest, LogoutRequest
from stackd.api.rpc.method import Empty
from stackd.cli.commands.objects.arguments import content_of
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.render.formats import document, table
from stackd.cli.render.humanize import ago
from stackd.cli.render.lists import print_list
from stackd.images.logins import RegistryLogin


@click.group(
    cls=Group,
    epilog=example("stackd registry login registry.example.com -u ann < password", "stackd registry ls"),
)
def registry() -> None:
    """Log the cluster in to registries of images.

    A node gets a login while it runs tasks whose images come from there. It counts before the node's own `docker login`."""


@registry.command(
    epilog=example(
        "stackd registry login registry.example.com -u ann",
        "stackd registry login registry.example.com:5000 -u ann --ca company-root.pem < password",
        "stackd registry login registry.example.com:5000 --ca company-root.pem",
    )
)
@click.argument("name", metavar="HOST[:PORT]")
@click.option("-u", "--username", metavar="NAME", default="", help="Who to be there. The password is read from stdin.")
@click.option("--password-stdin", is_flag=True, help="Never ask. Stdin is read anyway if it is no terminal.")
@click.option("--token", is_flag=True, help="Stdin has an identity token, which needs no user name.")
@click.option("--ca", metavar="FILE", help="Root certificate (PEM) of the registry, if it is a private one.")
@click.option("--no-check", is_flag=True, help="Store it without asking the registry, if managers can't reach it.")
@output_option("table", "json")
@host_option
@pass_invocation
def login(
    invocation: Invocation, name: str, username: str, password_stdin: bool, token: bool, ca: str | None, no_check: bool
) -> None:
    """Have all nodes pull from a registry with this login.

    A manager tries it first. It takes the place of the one before. The cluster keeps it encrypted and shows it to nobody."""
    if token and username:
        raise click.UsageError("an identity token goes without --username")
    asks = invocation.interactive and not password_stdin
    if not (username or token or ca) and asks:
        username = click.prompt("Username", err=True)
    if not (username or token or ca):
        raise click.UsageError("say who to be there: --username NAME, or --token")
    secret = _secret(asks=asks) if username or token else ""
    asked = RegistryLogin(
        registry=name,
        user=username,
        password="" if token else secret,
        token=secret if token else "",
        authority=content_of(ca).decode(errors="replace") if ca else "",
    )
    with invocation.daemon() as daemon:
        one = daemon.call(LOG_IN, LoginRequest(login=asked, check=not no_check))
    click.echo(document("Registry", one) if invocation.as_json else f"{one.name}: {', '.join(one.credentials)}")


def _secret(*, asks: bool) -> str:
    """The password or token, typed unseen or piped in."""
    if asks:
        return str(click.prompt("Password", hide_input=True, err=True))
    if sys.stdin.isatty():
        raise click.UsageError("pipe the password in: `stackd registry login HOST -u NAME < FILE`")
    return content_of("-").decode(errors="replace").rstrip("\r\n")


@registry.command(epilog=example("stackd registry logout registry.example.com"))
@click.argument("names", nargs=-1, required=True, metavar="HOST[:PORT]...")
@host_option
@pass_invocation
def logout(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Forget logins, on the nodes as well. Images that are there stay."""
    with invocation.daemon() as daemon:
        for name in names:
            daemon.call(LOG_OUT, LogoutRequest(registry=name))
            click.echo(name)


@registry.command(epilog=example("stackd registry ls", "stackd registry ls -o json"))
@output_option("table", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List the registries that the cluster has a login to."""
    with invocation.daemon() as daemon:
        found = daemon.call(REGISTRIES, Empty()).items
    rows = [(one.name, one.user, ", ".join(one.credentials), ago(one.changed_at, invocation.now())) for one in found]
    print_list(invocation, "RegistryList", found, lambda wide: table(("REGISTRY", "USER", "CREDENTIALS", "CHANGED"), rows))
