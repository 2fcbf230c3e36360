"""Offers a webhook at the end of a launch, when the application has a host name for it."""

from __future__ import annotations

import click

from stackd.api.control.sources import SET_WEBHOOK, SetWebhookRequest, WebhookView
from stackd.base.errors import Refused, StackdError
from stackd.cli.commands.launch.release import Release
from stackd.cli.commands.launch.session import Session
from stackd.cli.commands.sources.webhook import print_webhook
from stackd.cli.core.width import wrap
from stackd.spec.stack import TLS_OFF

_QUESTION = "The cluster polls for pushes. Serve a webhook, so that each is deployed at once?"


def check_webhook_option(session: Session, release: Release) -> None:
    """Raise Refused if `--webhook` can't be honored, before anything is changed."""
    if session.options.webhook and not _has_https_name(release):
        message = f"cannot serve a webhook: {release.name} has no host name with HTTPS"
        hint = "omit --webhook; afterwards, `stackd source webhook NAME --domain HOST` can use another name of the cluster"
        raise Refused("source.webhook.unserved", message, hint=hint)


def offer_webhook(session: Session, release: Release, source: str) -> WebhookView | None:
    """Serve a webhook if the user asks for one, which `--yes` doesn't. Otherwise say how to deploy without delay."""
    is_wanted = session.options.webhook
    if not is_wanted and session.source and session.source.webhook:
        return None
    if is_wanted is None and session.interview.is_attended and _has_https_name(release):
        is_wanted = click.confirm(_QUESTION)
    if not is_wanted:
        advice = f"To deploy a push before the next poll, run `stackd sync {source} --wait`"
        if _has_https_name(release):
            advice += f", or set up a webhook with `stackd source webhook {source}`"
        click.echo(wrap(f"{advice}."))
        return None
    try:
        with session.invocation.daemon() as daemon:
            webhook = daemon.call(SET_WEBHOOK, SetWebhookRequest(source=source))
    except StackdError as error:
        message = f"{release.name} is launched, but has no webhook: {error.message}"
        raise StackdError(error.code, message, hint=error.hint) from error
    print_webhook(webhook)
    return webhook


def _has_https_name(release: Release) -> bool:
    return any(route.tls != TLS_OFF and not route.host.startswith("*") for route in release.routes)
