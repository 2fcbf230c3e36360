"""`stackd events`: print the cluster's event log."""

from __future__ import annotations

from datetime import datetime

import click
from click.core import ParameterSource

from stackd.api.control.service import EVENTS, EventsRequest
from stackd.api.views import EventView
from stackd.base.time import SECOND, Duration
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.core.time_options import SINCE, since_ns
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import json_line, list_document
from stackd.cli.render.image_labels import ImageLabeler
from stackd.cli.targets import Resolver, complete_target

DEFAULT_LIMIT = 100
EVENTS_MAX = 1_000
"""Number of events that a cluster retains."""
AUDIT_EVENTS_MAX = 50_000 + EVENTS_MAX
"""Maximum number of audit log events (records of changes made by users and by git syncs) that a cluster retains."""


@click.command(
    epilog=example(
        "stackd events --limit 20",
        "stackd events --since 10m",
        "stackd events --follow --stack shop",
        "stackd events --audit",
        "stackd events --audit -o jsonl",
    )
)
@click.argument("name", metavar="[STACK|SERVICE]", required=False, shell_complete=complete_target)
@click.option("-f", "--follow", is_flag=True, help="Stream new events.")
@click.option("--stack", default="", metavar="NAME", help="Only show events of this stack.")
@click.option("--since", type=SINCE, help="Only show events since a relative time (10m) or a timestamp (2026-05-01T12:00:00Z).")
@click.option(
    "-n",
    "--limit",
    type=click.IntRange(min=1),
    default=DEFAULT_LIMIT,
    show_default=True,
    help="Maximum number of past events. With --since or -o jsonl, the default is all events.",
)
@click.option(
    "--after", type=click.IntRange(min=0), default=0, metavar="SEQ", help="Only show events after this sequence number."
)
@click.option("--audit", is_flag=True, help="Show the audit log: who did what, for users and git sources.")
@output_option("table", "json", "jsonl")
@host_option
@pass_invocation
def events(
    invocation: Invocation,
    name: str | None,
    follow: bool,
    stack: str,
    since: Duration | datetime | None,
    limit: int,
    after: int,
    audit: bool,
) -> None:
    """Show cluster events.

    `-o jsonl` prints one JSON object per line, and so does `-o json` with --follow. For a service, --limit counts the events of
    its stack.
    """
    limit_given = click.get_current_context().get_parameter_source("limit") is not ParameterSource.DEFAULT
    is_export = invocation.output == "jsonl"
    if not limit_given and (since is not None or is_export):
        limit = AUDIT_EVENTS_MAX if audit else EVENTS_MAX
    begin = since_ns(since, invocation.now())
    if name is not None and stack:
        raise click.UsageError("specify either a name or --stack, not both")
    with invocation.daemon() as daemon:
        target = None if name is None else Resolver(daemon).require(name)
        request = EventsRequest(after=after, limit=limit, follow=follow, stack=target.stack if target else stack, audit=audit)
        selected = (event for event in daemon.stream(EVENTS, request) if target is None or target.covers(event.subject))
        stream = (event for event in selected if not begin or _is_since(event, begin))
        if invocation.as_json and not follow:
            click.echo(list_document("EventList", stream))
            return
        images = ImageLabeler(invocation)
        for event in stream:
            if invocation.as_json or is_export:
                click.echo(json_line(event))
            elif audit or event.kind == "build.recorded":  # these say exactly which image it was
                click.echo(wrap(event_line(event)))
            else:
                click.echo(wrap(images.label_text(event_line(event))))


def _is_since(event: EventView, begin: int) -> bool:
    return event.at is not None and datetime.fromisoformat(event.at).timestamp() * SECOND >= begin


def event_line(event: EventView) -> str:
    """Format an event as a line: `2026-05-01T12:00:00.000Z service.changed shop_web image: v1 -> v2 (source:main,
    stack.yaml:6)`.
    """
    position = f", {event.file}:{event.line}" if event.file else ""
    repeats = f", {event.count} times since {event.first_at}" if event.count > 1 else ""
    return f"{event.at}  {event.kind:<26}  {event.subject}  {event.message}  ({event.principal}{position}{repeats})"
