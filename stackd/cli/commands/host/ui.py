"""`stackd ui`: serve the dashboard locally, and manage the sign-ins of the one that the cluster serves."""

from __future__ import annotations

import asyncio
import sys
import webbrowser

import click

from stackd.api.control.service import STATUS
from stackd.api.control.sign_ins import CREATE_SIGN_IN, REVOKE_SIGN_INS, SIGN_INS, CreateSignInRequest, SignInsRequest
from stackd.api.node import INVITE, Invitation, InviteRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, Unavailable
from stackd.base.time import SECOND, Duration
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import DURATION, example, host_option, output_option
from stackd.cli.core.output import raw_stream
from stackd.cli.render.formats import document, list_document, table
from stackd.cli.render.humanize import ago, count, format_expiry
from stackd.cli.render.lists import print_list
from stackd.cli.render.qrcode import format_qr_code


def _positive(_ctx: click.Context, _option: click.Parameter, stay: Duration) -> Duration:
    if not stay:
        raise click.BadParameter("must be greater than 0")
    return stay


_stay_option = click.option(
    "--for",
    "stay",
    type=DURATION,
    default="12h",
    show_default=True,
    callback=_positive,
    help="Duration of the browser session.",
)
_no_browser_option = click.option("--no-browser", is_flag=True, help="Print the link without opening a browser.")


@click.group(
    cls=Group,
    invoke_without_command=True,
    epilog=example("stackd ui", "stackd ui --context shop", "stackd ui --no-browser --port 8400", "stackd ui invite ann"),
)
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Port for the dashboard (default: any free port).")
@_no_browser_option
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
        try:
            daemon.call(STATUS, Empty())  # report connection errors here rather than in an empty dashboard
        except Unavailable as error:
            if error.code != "manager.no_leader":
                raise
            click.echo(f"warning: {error.message}, so the dashboard is not up to date", err=True)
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
@_stay_option
@output_option("table", "json")
@host_option
@pass_invocation
def invite(invocation: Invocation, user: str, stay: Duration) -> None:
    """Print a dashboard sign-in link and QR code for USER.

    The link works once and expires in an hour. USER must be listed in `stackd user ls`; the session has that user's
    permissions. It needs `stackd cluster update --dashboard HOST`, unless you run it on a manager whose daemon has --ui-addr.
    """
    found = _invitation(invocation, user, stay / SECOND)
    if found.not_stored:
        click.echo(f"warning: this sign-in is not listed, and ends when the daemon stops: {found.not_stored}", err=True)
    if invocation.as_json:
        click.echo(document("Invitation", found))
        return
    if sys.stdout.isatty() and (code := format_qr_code(found.url)):
        click.echo(code, file=raw_stream())
    click.echo(f"{found.url}\nThe link works once, expires in an hour, and signs in as {user} ({found.role}).")


def _invitation(invocation: Invocation, user: str, seconds: float) -> Invitation:
    """Create a link to the local manager's own listener if it has one, and else to the cluster's host name."""
    if not user:
        raise click.BadParameter("must not be empty", param_hint="USER")
    with invocation.daemon() as daemon:
        if invocation.is_local:
            try:
                return daemon.call(INVITE, InviteRequest(user=user, stay_seconds=seconds))
            except Refused as error:
                if error.code != "daemon.ui.none":
                    raise
        link = daemon.call(CREATE_SIGN_IN, CreateSignInRequest(user=user, stay_seconds=seconds))
    return Invitation(url=link.url, role=link.role, id=link.id)


@ui.command(epilog=example("stackd ui login --context shop", "stackd ui login --for 30d --no-browser"))
@_stay_option
@_no_browser_option
@output_option("table", "json")
@host_option
@pass_invocation
def login(invocation: Invocation, stay: Duration, no_browser: bool) -> None:
    """Sign in to the cluster's shared dashboard.

    The session has the permissions of your context, and ends no later than its certificate.
    """
    with invocation.daemon() as daemon:
        link = daemon.call(CREATE_SIGN_IN, CreateSignInRequest(stay_seconds=stay / SECOND))
    if invocation.as_json:
        click.echo(document("SignInLink", link))
        return
    click.echo(f"{link.url}\nThe link works once, expires in five minutes, and signs in as {link.user} ({link.role}).")
    if not no_browser:
        webbrowser.open(link.url)


@ui.command(epilog=example("stackd ui ls", "stackd ui ls --user ann -o json"))
@click.option("--user", default="", metavar="NAME", help="List only the sign-ins of this user.")
@output_option("table", "json", "name")
@host_option
@pass_invocation
def ls(invocation: Invocation, user: str) -> None:
    """List dashboard sessions and unused links.

    An admin sees those of all users, and other users their own.
    """
    with invocation.daemon() as daemon:
        found = daemon.call(SIGN_INS, SignInsRequest(user=user)).items
    now, headers = invocation.now(), ("ID", "USER", "ROLE", "SIGNED IN", "FROM", "EXPIRY", "CREATED BY")
    rows = [
        (
            one.id,
            one.user,
            one.role,
            ago(one.signed_in_at, now) or "not yet",
            one.address,
            format_expiry(one.expires_at, now),
            one.created_by,
        )
        for one in found
    ]
    print_list(invocation, "SignInList", found, lambda _: table(headers, rows), (one.id for one in found))


@ui.command(epilog=example("stackd ui revoke 3f9c2a71d04e", "stackd ui revoke --user ann", "stackd ui revoke --all"))
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--user", default="", metavar="NAME", help="Revoke all sign-ins of this user.")
@click.option("--all", "every", is_flag=True, help="Revoke all that `stackd ui ls` lists.")
@output_option("table", "json")
@host_option
@pass_invocation
def revoke(invocation: Invocation, ids: tuple[str, ...], user: str, every: bool) -> None:
    """End dashboard sessions and unused links.

    Open pages lose access at once. A user with a context can sign in again.
    """
    if sum(map(bool, (ids, user, every))) != 1:
        raise click.UsageError("specify either IDs, --user or --all")
    with invocation.daemon() as daemon:
        found = daemon.call(REVOKE_SIGN_INS, SignInsRequest(ids=ids, user=user)).items
    click.echo(list_document("SignInList", found) if invocation.as_json else f"Revoked {count(len(found), 'sign-in')}.")
