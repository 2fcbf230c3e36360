"""Requests a launched application's URLs from the cluster's own nodes, so that a former server can't answer for it."""

from __future__ import annotations

import http.client
import ssl
import time

import click

from stackd.api.control.ingress import INGRESS_ROOT_CA
from stackd.api.rpc.method import Empty
from stackd.base.control_characters import escape_line
from stackd.base.errors import StackdError
from stackd.base.time import SECOND
from stackd.cli.commands.launch.release import Release
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.launch.site_client import REQUEST_ERRORS, ErrorPage, SiteClient
from stackd.cli.core.width import wrap
from stackd.cli.wait.poll import poll_until
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.routes.lookups import DEFAULT_INGRESS_PORTS, entry_ports
from stackd.launch.routes import routes_of
from stackd.launch.site_signs import DEVELOPMENT_SERVER, SiteWarning, find_signs, kept_development_servers
from stackd.security.internal_ca import is_private_name
from stackd.spec.stack import Route
from stackd.util.http import tls_context

_WAIT_SECONDS = 120
"""Long enough for a first certificate."""

_QUIET_SECONDS = 10
"""Most first certificates arrive sooner, and that wait needs no explanation."""


def request_sites(session: Session, release: Release) -> tuple[list[str], list[SiteWarning]]:
    """Wait until each route answers, and look at it. Return the URLs and warnings. Raises StackdError `launch.unanswered`."""
    with session.invocation.daemon() as daemon:
        is_private = any(is_private_name(route.host) and route.tls != "off" for route in release.routes)
        root = daemon.call(INGRESS_ROOT_CA, Empty()).pem.decode() if is_private else ""
    sites: dict[str, str] = {}
    for name, service in release.application.services.items():
        sites |= {_url_of(session, route): name for route in routes_of(service.document) if not route.host.startswith("*")}
    warnings = []
    for url, name in sites.items():
        client, status = _await_answer(session, release, name, url, tls_context(root))
        pages, unread = client.look_at(url)
        if signs := find_signs(release.application, name, pages):
            click.echo(f"{url} is online, but doesn't look ready for visitors. See the warnings below.")
        else:
            click.echo(f"{url} answers with status {status}.")
        warnings += signs
        if status in (http.client.BAD_REQUEST, http.client.FORBIDDEN) and not signs:  # it would expose a development server
            click.echo("  If that is wrong, add this name to the application's allowed hosts.")
        if unread:
            click.echo(wrap(f"note: {unread[0]} couldn't be read in full, so the look for development settings is incomplete"))
    seen = [warning.source for warning in warnings if warning.sign == DEVELOPMENT_SERVER]
    warnings += (warning for warning in kept_development_servers(release.application) if warning.source not in seen)
    return list(sites), warnings


def print_site_warnings(warnings: list[SiteWarning]) -> None:
    for warning in warnings:
        click.echo()
        click.echo(wrap(escape_line(f"warning: {warning.message}")))
        click.echo(wrap(escape_line(f"  likely source: {warning.source}")))
        click.echo(wrap(escape_line(f"  hint: {warning.remedy}")))
    if warnings:
        click.echo("\nAfter that push, `stackd launch` looks at the site again.")


def _url_of(session: Session, route: Route) -> str:
    labels = [node.labels[ENTRY_LABEL] for node in session.target.facts.entry_nodes]
    plain, secure = entry_ports("".join(labels[:1])) or DEFAULT_INGRESS_PORTS
    origin = f"https://{route.host}:{secure}".removesuffix(":443")
    if route.tls == "off":
        origin = f"http://{route.host}:{plain}".removesuffix(":80")
    return origin + route.path.rstrip("/")


def _await_answer(session: Session, release: Release, service: str, url: str, tls: ssl.SSLContext) -> tuple[SiteClient, int]:
    failures: dict[SiteClient, Exception] = {}
    explained: set[SiteClient] = set()
    quiet_until = time.monotonic() + _QUIET_SECONDS

    def try_nodes() -> tuple[SiteClient, int] | None:
        for address in session.target.web_addresses():
            client = SiteClient(address, tls, session.target.connect_web)
            try:
                return client, client.status_of(url)
            except REQUEST_ERRORS as error:
                failures[client] = error
                if isinstance(error, ssl.SSLError) and client not in explained and time.monotonic() >= quiet_until:
                    explained.add(client)
                    click.echo(wrap(f"Waiting for a certificate that this computer trusts ({client.address}: {error})"))
        return None

    session.invocation.show_progress(f"Requesting {url}")
    if answer := poll_until(try_nodes, min(_WAIT_SECONDS, session.options.timeout / SECOND or _WAIT_SECONDS), 1):
        return answer
    causes = "; ".join(f"{client.address}: {cause}" for client, cause in failures.items())
    hint = f"see `stackd status` and `stackd logs {release.name}`, and check that a firewall lets ports 80 and 443 through"
    if any(isinstance(cause, ssl.SSLError) for cause in failures.values()):
        hint = (
            "the server answers, but has no certificate that this computer trusts: `stackd status` says why none was issued; "
            "for a private CA, run `stackd launch` again with its certificate in SSL_CERT_FILE"
        )
    if reached := next((client for client, cause in failures.items() if isinstance(cause, ErrorPage)), None):
        pages, _ = reached.look_at(url)
        print_site_warnings(find_signs(release.application, service, pages))
        hint = f"run `stackd logs {release.name}` to see the error, which may be a migration that hasn't run"
    raise StackdError("launch.unanswered", f"{release.name} is deployed, but {url} doesn't work ({causes})", hint=hint)
