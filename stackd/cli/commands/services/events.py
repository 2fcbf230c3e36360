"""`stackd events`: print the cluster's event log."""

from __future__ import annotations

from collections.abc import Iterable

import click
from click.core import ParameterSource

from stackd.api.control.service import EVENTS, EventsRequest
from stackd.api.views import EventView
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, host_option, output_option
from stackd.cli.core.time_options import SINCE, PastTime, time_range
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import json_line, list_document
from stackd.cli.render.humanize import parse_instant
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
        "stackd events --since 12:30 --until 12:45",
        "stackd events --follow --stack shop",
        "stackd events --audit",
        "stackd events --audit -o jsonl",
    )
)
@click.argument("name", metavar="[STACK|SERVICE]", required=False, shell_complete=complete_target)
@click.option("-f", "--follow", is_flag=True, help="Stream new events.")
@click.option("--stack", default="", metavar="NAME", help="Only show events of this stack.")
@click.option("--since", type=SINCE, help="Only show events since a time: 10m, 12:33 (UTC) or 2026-05-01T12:00:00Z.")
@click.option("--until", type=SINCE, help="Only show events up to a time, written as for --since.")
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
    since: PastTime | None,
    until: PastTime | None,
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
    retained = AUDIT_EVENTS_MAX if audit else EVENTS_MAX
    if not limit_given and (since is not None or is_export):
        limit = retained
    begin, end = time_range(since, until, invocation.now())
    if end and follow:
        raise click.UsageError("specify either --until or --follow, not both")
    if name is not None and stack:
        raise click.UsageError("specify either a name or --stack, not both")
    with invocation.daemon() as daemon:
        target = None if name is None else Resolver(daemon).require(name)
        stack = target.stack if target else stack
        request = EventsRequest(after=after, limit=retained if end else limit, follow=follow, stack=stack, audit=audit)
        selected = (event for event in daemon.stream(EVENTS, request) if target is None or target.covers(event.subject))
        stream: Iterable[EventView] = (event for event in selected if _is_between(event, begin, end))
        if end:  # the limit counts back from there, or on from `after`
            stream = list(stream)[:limit] if after else list(stream)[-limit:]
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


def _is_between(event: EventView, begin: int, end: int) -> bool:
    """Return True if an event, or one of the repetitions that it stands for, may lie in a range. An end of 0 is open."""
    if event.at is None:
        return not (begin or end)
    return parse_instant(event.at) >= begin and (not end or parse_instant(event.first_at or event.at) <= end)


def event_line(event: EventView) -> str:
    """Format an event as a line: `2026-05-01T12:00:00.000Z service.changed shop_web image: v1 -> v2 (source:main,
    stack.yaml:6)`.
    """
    position = f", {event.file}:{event.line}" if event.file else ""
    repeats = f", {event.count} times since {event.first_at}" if event.count > 1 else ""
    return f"{event.at}  {event.kind:<26}  {event.subject}  {event.message}  ({event.principal}{position}{repeats})"
