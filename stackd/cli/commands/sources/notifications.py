"""Sends the test notification of `stackd source notify` and `stackd cluster notify`."""

from __future__ import annotations

import click

from stackd.api.control.sources import SEND_TEST_NOTIFICATION, NotificationTestRequest
from stackd.cli.core.invocation import Invocation
from stackd.cli.render.formats import list_document, table


def send_test_notification(ctx: click.Context, invocation: Invocation, source: str = "") -> None:
    """Notify the targets of a source, or else of the cluster, and print the results. Exits with 1 if any has failed."""
    with invocation.daemon() as daemon:
        found = daemon.call(SEND_TEST_NOTIFICATION, NotificationTestRequest(name=source)).items
    rows = [(one.name, f"{one.error}{f' ({one.hint})' if one.hint else ''}" or "sent") for one in found]
    click.echo(list_document("ToldList", found) if invocation.as_json else table(("TARGET", "RESULT"), rows))
    if any(one.error for one in found):
        ctx.exit(1)
