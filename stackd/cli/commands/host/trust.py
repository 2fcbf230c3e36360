"""`stackd trust`: add the CA that signs the cluster's HTTPS certificates for .localhost, .test and .internal names to the
system trust store.
"""

from __future__ import annotations

import click

from stackd.api.control.ingress import INGRESS_ROOT_CA
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused
from stackd.cli.commands.host.trust_store import find_store
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option

_CLUSTER_DIGITS = 12


@click.command(epilog=example("sudo stackd trust", "sudo stackd trust --remove", "stackd trust --print > names.pem"))
@click.option(
    "--print", "print_only", is_flag=True, help="Print the root certificate, to import it into a browser or on another host."
)
@click.option("--remove", is_flag=True, help="Remove the root certificate from the trust store.")
@host_option
@pass_invocation
def trust(invocation: Invocation, print_only: bool, remove: bool) -> None:
    """Trust the cluster's certificates for local host names.

    The cluster issues its own HTTPS certificates for names under .localhost, .test and .internal. Its root certificate is
    constrained to these domains, so its key can't sign for any other name.
    """
    with invocation.daemon() as daemon:
        root = daemon.call(INGRESS_ROOT_CA, Empty())
    if print_only:
        click.echo(root.pem.decode(), nl=False)
        return
    store = find_store()
    if store is None:
        hint = "run `stackd trust --print` and import the certificate manually"
        raise Refused("trust.unknown", "cannot find this system's certificate trust store", hint=hint)
    name = f"stackd-{root.cluster[:_CLUSTER_DIGITS]}"
    if remove:
        click.echo(
            "Removed the root certificate from the trust store."
            if store.remove(name)
            else "The root certificate is not in the trust store."
        )
        return
    click.echo(f"Trusted: {store.add(name, root.pem)}. For browsers with their own trust store, use `stackd trust --print`.")
