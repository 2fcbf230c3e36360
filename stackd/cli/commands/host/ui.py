"""`stackd ui`: serve the dashboard locally, or invite a user to the dashboard that a manager serves."""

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
from stackd.cli.core.output import raw_stream
from stackd.cli.render.formats import document
from stackd.cli.render.qrcode import format_qr_code


@click.group(
    cls=Group,
    invoke_without_command=True,
    epilog=example("stackd ui", "stackd ui --context shop", "stackd ui --no-browser --port 8400", "stackd ui invite ann"),
)
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Port for the dashboard (default: any free port).")
@click.option("--no-browser", is_flag=True, help="Print the link without opening a browser.")
@host_option
@pass_invocation
@click.pass_context
def ui(ctx: click.Context, invocation: Invocation, port: int, no_browser: bool) -> None:
    """Open the web dashboard.

    The dashboard has the same permissions as your CLI. It listens on localhost only, and runs until you press Ctrl-C or for 12
    hours.
    """
    if ctx.invoked_subcommand is not None:
        return
    with invocation.daemon() as daemon:
        daemon.call(STATUS, Empty())  # report connection errors here rather than in an empty dashboard
    asyncio.run(_serve(invocation, port, opens=not no_browser))


async def _serve(invocation: Invocation, port: int, *, opens: bool) -> None:
    from stackd.web.server import LIFETIME_SECONDS, serve_dashboard

    context = invocation.context_file()  # None for a token, which must not be shown
    async with serve_dashboard(invocation.daemon, port, cluster_name=context.stem if context else "") as url:
        click.echo(f"Dashboard: {url}\nThe link works once and expires in five minutes. Press Ctrl-C to stop.")
        if opens:
            await asyncio.to_thread(webbrowser.open, url)
        await asyncio.sleep(LIFETIME_SECONDS)


@ui.command(epilog=example("stackd ui invite ann", "stackd ui invite ann --for 30m", "stackd ui invite ann -o json"))
@click.argument("user")
@click.option("--for", "stay", type=DURATION, default="12h", show_default=True, help="Duration of the browser session.")
@output_option("table", "json")
@host_option
@pass_invocation
def invite(invocation: Invocation, user: str, stay: Duration) -> None:
    """Print a dashboard sign-in link and QR code for USER.

    Run this on a manager whose daemon has --ui-addr. The link works once and expires in an hour. USER must be listed in `stackd
    cluster ca users`; the session has that user's permissions.
    """
    if not stay:
        raise click.BadParameter("must be greater than 0", param_hint="--for")
    with invocation.local_daemon() as daemon:
        found = daemon.call(INVITE, InviteRequest(user=user, stay_seconds=stay / SECOND))
    if invocation.as_json:
        click.echo(document("Invitation", found))
        return
    if sys.stdout.isatty() and (code := format_qr_code(found.url)):
        click.echo(code, file=raw_stream())
    click.echo(f"{found.url}\nThe link works once, expires in an hour, and signs in as {user} ({found.role}).")
