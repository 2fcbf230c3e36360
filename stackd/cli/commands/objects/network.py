"""`stackd network`: manage networks and attach standalone containers to them."""

from __future__ import annotations

import click
import msgspec

from stackd.api.control.networks import (
    CREATE_NETWORK,
    NETWORK_KEYS,
    NETWORK_NODES,
    NETWORKS,
    RENEW_NETWORK_KEYS,
    NetworkRequest,
)
from stackd.api.control.service import NameRequest
from stackd.api.node import ATTACH, DETACH, AttachRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import NetworkKeysView
from stackd.base.records import pairs
from stackd.base.time import Duration
from stackd.cli.commands.objects.arguments import find_by_name_or_id, label_option, parse_key_values, remove_command
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option, wait_options
from stackd.cli.render.formats import document
from stackd.cli.render.lists import print_list
from stackd.cli.render.objects import format_network, network_node_table, network_table
from stackd.cli.render.results import report, result_option
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.spec.stack import ExternalKind, NetworkSpec, Pool


@click.group(cls=Group, epilog=example("stackd network ls", "stackd network create --subnet 10.9.0.0/16 common"))
def network() -> None:
    """Manage networks."""


network.add_command(remove_command(ExternalKind.NETWORK))


@network.command(epilog=example("stackd network ls", "stackd network ls -o wide"))
@output_option("table", "wide", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation) -> None:
    """List networks."""
    with invocation.daemon() as daemon:
        found = daemon.call(NETWORKS, Empty()).items
    print_list(invocation, "NetworkList", found, lambda wide: network_table(found, wide=wide))


@network.command(
    epilog=example(
        "stackd network inspect common",
        "stackd network inspect shop_default --verbose",
        "stackd network inspect common -o json",
    )
)
@click.argument("name")
@click.option("-v", "--verbose", is_flag=True, help="Also show the network's status on each node.")
@output_option("table", "json")
@host_option
@pass_invocation
def inspect(invocation: Invocation, name: str, verbose: bool) -> None:
    """Show a network's subnets, attachments and address usage."""
    with invocation.daemon() as daemon:
        one = find_by_name_or_id(daemon.call(NETWORKS, Empty()).items, ExternalKind.NETWORK, name)
        nodes = daemon.call(NETWORK_NODES, NameRequest(name=one.name)).items if verbose else ()
    if invocation.as_json:
        click.echo(document("Network", msgspec.to_builtins(one) | {"nodes": nodes} if verbose else one))
        return
    click.echo(format_network(one, invocation.now()))
    if verbose:
        click.echo(f"\n{network_node_table(nodes)}")


@network.command(epilog=example("stackd network attach common my-shell", "stackd network attach -o json common 3f2a9c"))
@click.argument("name", metavar="NETWORK")
@click.argument("container")
@output_option("table", "json")
@host_option
@pass_invocation
def attach(invocation: Invocation, name: str, container: str) -> None:
    """Attach a standalone container to a network.

    CONTAINER is the name or ID of a container in this node's Docker Engine, such as one started with `docker run`. The network
    must be attachable. The container, tasks and other attached containers can resolve each other by name. Prints the
    container's address.
    """
    with invocation.local_daemon() as daemon:
        found = daemon.call(ATTACH, AttachRequest(network=name, container=container))
    if invocation.as_json:
        click.echo(document("Attachment", found))
        return
    click.echo(
        f"{found.container} attached to {found.network} as {', '.join(one.partition('/')[0] for one in found.addresses)}"
    )


@network.command(epilog=example("stackd network detach common my-shell"))
@click.argument("name", metavar="NETWORK")
@click.argument("container")
@result_option
@host_option
@pass_invocation
def detach(invocation: Invocation, name: str, container: str) -> None:
    """Detach a container from a network without stopping it."""
    with invocation.local_daemon() as daemon:
        daemon.call(DETACH, AttachRequest(network=name, container=container))
    report(container, f"{container} detached from {name}")


@network.command(
    epilog=example("stackd network create common", "stackd network create --subnet 10.9.0.0/16 --gateway 10.9.0.1 common")
)
@click.argument("name")
@click.option("-d", "--driver", default="overlay", show_default=True, help="Network driver.")
@click.option(
    "--subnet", "subnets", multiple=True, metavar="CIDR", help="Subnet (repeatable; default: allocated automatically)."
)
@click.option("--gateway", "gateways", multiple=True, metavar="ADDRESS", help="Gateway for the corresponding --subnet.")
@click.option(
    "--ip-range",
    "ranges",
    multiple=True,
    metavar="CIDR",
    help="Range of the corresponding --subnet to allocate addresses from.",
)
@click.option("--opt", "options", multiple=True, metavar="KEY=VALUE", help="Driver option (repeatable).")
@click.option("--ipv6", is_flag=True, help="Enable IPv6.")
@click.option("--internal", is_flag=True, help="Block traffic out of the network.")
@click.option("--attachable", is_flag=True, help="Allow standalone containers to attach.")
@label_option
@result_option
@host_option
@pass_invocation
def create(
    invocation: Invocation,
    name: str,
    driver: str,
    subnets: tuple[str, ...],
    gateways: tuple[str, ...],
    ranges: tuple[str, ...],
    options: tuple[str, ...],
    ipv6: bool,
    internal: bool,
    attachable: bool,
    labels: tuple[str, ...],
) -> None:
    """Create a network.

    Stack files refer to it with `external: true`.
    """
    spec = NetworkSpec(
        name=name,
        driver=driver,
        driver_options=pairs(parse_key_values(options)),
        internal=internal,
        attachable=attachable,
        ipv6=ipv6,
        pools=_pools(subnets, gateways, ranges),
        labels=pairs(parse_key_values(labels)),
    )
    with invocation.daemon() as daemon:
        report(daemon.call(CREATE_NETWORK, NetworkRequest(spec=spec)).name)


@network.command("renew-keys", epilog=example("stackd network renew-keys", "stackd network renew-keys --detach"))
@wait_options
@result_option
@host_option
@pass_invocation
def renew_keys(invocation: Invocation, detach: bool, timeout: Duration) -> None:
    """Rotate the keys of encrypted networks now.

    Keys are also rotated automatically every week. Connections are not interrupted.
    """
    with invocation.daemon() as daemon:
        found = daemon.call(RENEW_NETWORK_KEYS, Empty())
        if not found.nodes:
            report(
                "keys", "nothing to rotate: no node is on an encrypted network, and nodes get a new key before they join one"
            )
            return
        if not detach:
            hint = "key rotation continues; run `stackd node ls` to check for unreachable nodes"
            wait_with_progress(invocation, lambda: _key_rotation_progress(daemon.call(NETWORK_KEYS, Empty())), timeout, hint)
            report("keys", f"{found.nodes} node{'s have' if found.nodes > 1 else ' has'} new keys")


def _key_rotation_progress(found: NetworkKeysView) -> PollResult:
    return PollResult({name: f"{name}: waiting for a new key" for name in found.waiting}, done=not found.waiting)


def _pools(subnets: tuple[str, ...], gateways: tuple[str, ...], ranges: tuple[str, ...]) -> tuple[Pool, ...]:
    """Build address pools by pairing each `--subnet` with the `--gateway` and `--ip-range` at the same position."""
    if max(len(gateways), len(ranges)) > len(subnets):
        raise click.UsageError("each --gateway and --ip-range requires a corresponding --subnet")
    return tuple(
        Pool(subnet=subnet, gateway=_at(gateways, number), ip_range=_at(ranges, number))
        for number, subnet in enumerate(subnets)
    )


def _at(values: tuple[str, ...], number: int) -> str:
    return values[number] if number < len(values) else ""
