"""`stackd ui`: the page that shows the cluster, on this machine and for this person, or for others on a manager's address."""

from __future__ import annotations

import asyncio
import sys
import webbrowser

import click

from stackd.api.control.service import STATUS
from stackd.api.node import INVITE, InviteRequest
from stackd.api.rpc.method import Empty
from stackd.base.time import SECOND, Duration
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import DURATION, example, host_option, output_option
from stackd.cli.render.formats import document
from stackd.cli.render.qrcode import in_terminal


@click.group(
    cls=Group,
    invoke_without_command=True,
    epilog=example("stackd ui", "stackd ui --context shop", "stackd ui --no-browser --port 8400", "stackd ui invite ann"),
)
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="The port of the page; any free one without it.")
@click.option("--no-browser", is_flag=True, help="Only print the link.")
@host_option
@pass_invocation
@click.pass_context
def ui(ctx: click.Context, invocation: Invocation, port: int, no_browser: bool) -> None:
    """Open a page that shows the cluster and keeps up with it.

    The page calls the cluster as you: it can do what your commands can. It is on this machine only, and ends with Ctrl-C
    or after 12 hours.
    """
    if ctx.invoked_subcommand is not None:
        return
    with invocation.daemon() as daemon:
        daemon.call(STATUS, Empty())  # an error is said here, and not on an empty page
    asyncio.run(_serve(invocation, port, opens=not no_browser))


async def _serve(invocation: Invocation, port: int, *, opens: bool) -> None:
    from stackd.web.server import LIFE_SECONDS, serve_page

    async with serve_page(invocation.daemon, port) as url:
        click.echo(f"The page is at {url}\nThe link works once, for five minutes. Ctrl-C ends it.")
        if opens:
            await asyncio.to_thread(webbrowser.open, url)
        await asyncio.sleep(LIFE_SECONDS)


@ui.command(epilog=example("stackd ui invite ann", "stackd ui invite ann --for 30m", "stackd ui invite ann -o json"))
@click.argument("user")
@click.option("--for", "stay", type=DURATION, default="12h", show_default=True, help="How long the browser sees the page.")
@output_option("table", "json")
@host_option
@pass_invocation
def invite(invocation: Invocation, user: str, stay: Duration) -> None:
    """Print a link, and its QR code, with which a phone sees the page as USER.

    Run it on a manager whose daemon has --ui-addr. The link works once, within an hour. USER is one of
    `stackd cluster ca users`: what they may do, the page may.
    """
    if not stay:
        raise click.BadParameter("must be more than 0", param_hint="--for")
    with invocation.daemon() as daemon:
        found = daemon.call(INVITE, InviteRequest(user=user, stay_seconds=stay / SECOND))
    if invocation.as_json:
        click.echo(document("Invitation", found))
        return
    if sys.stdout.isatty() and (code := in_terminal(found.url)):
        click.echo(code)
    click.echo(f"{found.url}\nIt works once, within an hour, and shows the page as {user} ({found.role}).")
