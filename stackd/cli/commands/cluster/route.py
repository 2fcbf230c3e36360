"""`stackd route`: list the addresses at which services can be reached."""

from __future__ import annotations

import click

from stackd.api.control.urls import URLS, UrlsRequest
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.render.formats import table
from stackd.cli.render.humanize import yes_no
from stackd.cli.render.lists import print_list
from stackd.cli.targets import Resolver, complete_target


@click.group(cls=Group, epilog=example("stackd route ls"))
def route() -> None:
    """Show the URLs of services."""


@route.command(epilog=example("stackd route ls", "stackd route ls shop -q"))
@click.argument("name", metavar="[STACK|SERVICE]", required=False, shell_complete=complete_target)
@output_option("table", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation, name: str | None) -> None:
    """List routes and published ports."""
    with invocation.daemon() as daemon:
        resolver = Resolver(daemon)
        stacks = {one.name: one.stack for one in (resolver.services if name is None else resolver.require(name).services)}
        found = daemon.call(URLS, UrlsRequest(stacks=tuple(sorted(set(stacks.values()))))).items
    urls = sorted((one for one in found if one.service in stacks), key=lambda one: (one.service, one.url))
    rows = [(one.url, one.service, yes_no(one.served), one.message) for one in urls]
    headers = ("URL", "SERVICE", "SERVED", "MESSAGE")
    print_list(invocation, "RouteList", urls, lambda _: table(headers, rows), (one.url for one in urls))
