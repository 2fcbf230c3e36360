"""`stackd cluster notify`: test the cluster-wide notification targets."""

from __future__ import annotations

import click

from stackd.cli.commands.sources.notifications import send_test_notification
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option


@click.command(epilog=example("stackd cluster update --notify ops_chat", "stackd cluster notify"))
@output_option("table", "json")
@host_option
@pass_invocation
@click.pass_context
def notify(ctx: click.Context, invocation: Invocation) -> None:
    """Send a test notification to the cluster's targets.

    The targets are set with `stackd cluster update --notify`. Exits with 1 if any notification fails.
    """
    send_test_notification(ctx, invocation)
