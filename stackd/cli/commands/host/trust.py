"""`stackd trust`: have this machine's programs trust the cluster's own host names."""

from __future__ import annotations

import click

from stackd.api.control.ingress import NAMES_ROOT
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused
from stackd.cli.commands.host.trust_store import find_store
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option

_CLUSTER_DIGITS = 12


@click.command(epilog=example("sudo stackd trust", "sudo stackd trust --remove", "stackd trust --print > names.pem"))
@click.option("--print", "prints", is_flag=True, help="Print the root certificate, for a browser or another machine.")
@click.option("--remove", is_flag=True, help="Trust it no longer.")
@host_option
@pass_invocation
def trust(invocation: Invocation, prints: bool, remove: bool) -> None:
    """Trust the https of names that end in .localhost, .test and .internal.

    The cluster signs for these itself. Its root certificate counts for no other names, whoever has its key.
    """
    with invocation.daemon() as daemon:
        root = daemon.call(NAMES_ROOT, Empty())
    if prints:
        click.echo(root.pem.decode(), nl=False)
        return
    store = find_store()
    if store is None:
        hint = "`stackd trust --print` prints the certificate for the program that is to trust it"
        raise Refused("trust.unknown", "where this system keeps the roots that it trusts isn't known", hint=hint)
    name = f"stackd-{root.cluster[:_CLUSTER_DIGITS]}"
    if remove:
        click.echo("It is trusted no longer." if store.remove(name) else "It wasn't trusted.")
        return
    click.echo(f"Trusted: {store.add(name, root.pem)}. Browsers with roots of their own take `stackd trust --print`.")
