"""`stackd user`: list, add and remove the users who have remote access."""

from __future__ import annotations

import click

from stackd.api.cluster import REMOVE_USER, UserRequest
from stackd.cli.commands.cluster import ca
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option
from stackd.cli.render.results import report, result_option


@click.group(cls=Group, aliases={"create": "add"}, epilog=example("stackd user ls", "stackd user add ann --role deployer"))
def user() -> None:
    """Manage the users who have remote access."""


user.add_command(
    click.Command(
        "ls", callback=ca.users.callback, params=ca.users.params, help=ca.users.help, epilog=example("stackd user ls")
    )
)


@user.command(
    params=[one for one in ca.user.params if one.name != "remove"],
    epilog=example(
        "stackd user add ann --role deployer --out ann.json",
        "stackd user add ben --role viewer --ssh tunnel@203.0.113.7 --out ben.json",
        "stackd user add ann --role deployer --stacks shop --exec --out ann.json",
        "stackd user add ci --role deployer --stacks 'shop,shop-pr-*' --token --expiry 720h",
        "stackd user add ci --role deployer --stacks shop --issuer https://gitlab.com --claim project_id=4711",
        "stackd user add ann --role deployer --docker-certs ~/.docker",
    ),
)
@click.pass_context
def add(ctx: click.Context, /, name: str, role: str | None, **_: object) -> None:
    """Grant remote access to a user.

    Prints a context for `stackd context add`: a JSON document with the manager addresses, a client certificate and its key.
    It reaches the cluster in the way that you do, unless you pass --address or --ssh.
    Running the command again for a user replaces its --stacks and the related options.
    """
    if role is None:
        raise click.UsageError(f"choose a role (viewer, deployer or admin), as in `stackd user add {name} --role deployer`")
    ctx.forward(ca.user, remove=False)


@user.command(epilog=example("stackd user rm ann"))
@click.argument("names", nargs=-1, required=True)
@result_option
@host_option
@pass_invocation
def rm(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Revoke the access of users, and close their open connections.

    Their dashboard sessions end too, and so do those that they created for others with `stackd ui invite`.
    """
    with invocation.daemon() as daemon:
        for name in names:
            daemon.call(REMOVE_USER, UserRequest(name=name))
            report(name)
