"""`stackd registry`: manage the cluster's image registry logins. Passwords and tokens are never printed."""

from __future__ import annotations

import shlex
import sys

import click

from stackd.api.control.registries import LOG_IN, LOG_OUT, REGISTRIES, LoginRequest, LogoutRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused
from stackd.cli.commands.objects.arguments import read_file_or_stdin
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.render.formats import document, table
from stackd.cli.render.humanize import ago
from stackd.cli.render.lists import print_list
from stackd.cli.render.results import report, result_option
from stackd.images.logins import RegistryLogin, check_no_path, normalize_registry


@click.group(
    cls=Group,
    epilog=example("stackd registry login registry.example.com -u ann < password", "stackd registry ls"),
)
def registry() -> None:
    """Manage the cluster's image registry logins.

    A node receives a login while it runs tasks with images from that registry. The cluster's login takes precedence over the
    node's own `docker login`.
    """


@registry.command(
    epilog=example(
        "stackd registry login registry.example.com -u ann",
        "stackd registry login registry.example.com:5000 -u ann --ca company-root.pem < password",
        "stackd registry login registry.example.com:5000 --ca company-root.pem",
    )
)
@click.argument("name", metavar="HOST[:PORT]")
@click.option("-u", "--username", metavar="NAME", default="", help="Registry username. The password is read from stdin.")
@click.option("--password-stdin", is_flag=True, help="Read the password from stdin (the default if stdin is not a terminal).")
@click.option("--token", is_flag=True, help="Read an identity token from stdin instead of a password; no username is needed.")
@click.option("--ca", metavar="FILE", help="CA certificate (PEM) of a registry that uses a private CA.")
@click.option("--no-check", is_flag=True, help="Store the login without verifying it, if managers can't reach the registry.")
@click.option("--replace", is_flag=True, help="Replace the login of another user.")
@output_option("table", "json")
@host_option
@pass_invocation
def login(
    invocation: Invocation,
    name: str,
    username: str,
    password_stdin: bool,
    token: bool,
    ca: str | None,
    no_check: bool,
    replace: bool,
) -> None:
    """Log all nodes in to a registry.

    A manager verifies the login first. It is stored encrypted and is never shown. The cluster has one login for each registry:
    a new password of the same user replaces it, and another user's needs --replace.
    """
    check_no_path(name)
    if token and username:
        raise click.UsageError("--token cannot be combined with --username")
    prompt = invocation.interactive and not password_stdin
    if not (username or token or ca) and prompt:
        username = click.prompt("Username", err=True)
    if not (username or token or ca):
        raise click.UsageError("specify --username NAME or --token")
    if not replace:
        with invocation.daemon() as daemon:
            _check_same_user(daemon, normalize_registry(name), username, is_token=token)
    secret = _read_password(prompt=prompt) if username or token else ""
    credentials = RegistryLogin(
        registry=name,
        user=username,
        password="" if token else secret,
        token=secret if token else "",
        authority=read_file_or_stdin(ca).decode(errors="replace") if ca else "",
    )
    with invocation.daemon() as daemon:
        one = daemon.call(LOG_IN, LoginRequest(login=credentials, check=not no_check))
    click.echo(document("Registry", one) if invocation.as_json else f"{one.name}: {', '.join(one.credentials)}")


def _check_same_user(daemon: Daemon, name: str, username: str, *, is_token: bool) -> None:
    """Raise Refused if the cluster has another user's login for a registry. A token names no user, so any may follow it."""
    present = next((login for login in daemon.call(REGISTRIES, Empty()).items if login.name == name), None)
    if present is None:
        return
    if present.user and present.user.casefold() != username.casefold():
        owner, option = f"as {present.user}", f"--username {shlex.quote(present.user)}"
    elif "token" in present.credentials and not is_token:
        owner, option = "with a token", "--token"
    else:
        return
    raise Refused(
        "registry.login.exists",
        f"cannot store the login: the cluster is logged in to {name} {owner}, and has one login for each registry",
        hint=f"use {option} to renew that login, or add --replace if no service needs it",
    )


def _read_password(*, prompt: bool) -> str:
    """Prompt for the password or token without echo, or read it from stdin."""
    if prompt:
        return str(click.prompt("Password", hide_input=True, err=True))
    if sys.stdin.isatty():
        raise click.UsageError("pass the password on stdin: `stackd registry login HOST -u NAME < FILE`")
    return read_file_or_stdin("-").decode(errors="replace").rstrip("\r\n")


@registry.command(epilog=example("stackd registry logout registry.example.com"))
@click.argument("names", nargs=-1, required=True, metavar="HOST[:PORT]...")
@result_option
@host_option
@pass_invocation
def logout(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Log all nodes out of one or more registries.

    Images that were already pulled are kept.
    """
    for name in names:
        check_no_path(name)
    with invocation.daemon() as daemon:
        for name in names:
            daemon.call(LOG_OUT, LogoutRequest(registry=name))
            report(name)


@registry.command(epilog=example("stackd registry ls", "stackd registry ls -o json"))
@output_option("table", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List the cluster's registry logins."""
    with invocation.daemon() as daemon:
        found = daemon.call(REGISTRIES, Empty()).items
    rows = [(one.name, one.user, ", ".join(one.credentials), ago(one.changed_at, invocation.now())) for one in found]
    print_list(invocation, "RegistryList", found, lambda wide: table(("REGISTRY", "USER", "CREDENTIALS", "CHANGED"), rows))
