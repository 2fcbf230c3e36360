"""`stackd cluster unlock|unlock-key`: unlock autolocked managers and manage the unlock key."""

from __future__ import annotations

import sys

import click

from stackd.api.cluster import SET_AUTOLOCK, UNLOCK_KEY, AutolockRequest
from stackd.api.node import UNLOCK, UnlockRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, local_host_option, output_option
from stackd.cli.render.cluster import format_unlock_key
from stackd.cli.render.formats import document
from stackd.cli.render.results import report, result_option


@click.command(epilog=example("stackd cluster unlock", "stackd cluster unlock < unlock-key"))
@result_option
@local_host_option
@pass_invocation
def unlock(invocation: Invocation) -> None:
    """Unlock a locked manager.

    Prompts for the unlock key or reads it from stdin. The key isn't an argument, because other users can see command lines.
    """
    with invocation.local_daemon() as daemon:
        local_node = daemon.call(UNLOCK, UnlockRequest(key=read_unlock_key(invocation)))
    report("self", f"Unlocked: this node is a {local_node.state}.")


@click.command(epilog=example("stackd cluster unlock-key", "stackd cluster unlock-key --rotate"))
@click.option("--rotate", is_flag=True, help="Rotate the unlock key.")
@click.option("-q", "--quiet", is_flag=True, help="Only print the key.")
@output_option("table", "json")
@host_option
@pass_invocation
def unlock_key(invocation: Invocation, rotate: bool, quiet: bool) -> None:
    """Show or rotate the unlock key.

    After a rotation, keep the old key until every manager has been online: a manager that was offline still needs it.
    """
    with invocation.daemon() as daemon:
        key = daemon.call(UNLOCK_KEY, Empty()).key
        if not key:
            hint = "run `stackd cluster update --autolock` to enable it"
            raise Refused("cli.autolock.off", "autolock is disabled, so there is no unlock key", hint=hint)
        if rotate:
            key = daemon.call(SET_AUTOLOCK, AutolockRequest(on=True, rotate=True)).key
    if invocation.as_json:
        click.echo(document("UnlockKey", {"key": key}))
    else:
        click.echo(key if quiet else format_unlock_key(key))


def read_unlock_key(invocation: Invocation) -> str:
    """Prompt for the unlock key without echo, or read it from stdin if not interactive."""
    key = click.prompt("Unlock key", hide_input=True, err=True) if invocation.interactive else sys.stdin.readline()
    return str(key).strip()
