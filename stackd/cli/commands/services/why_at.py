"""`stackd why --at`: sum up what changed and failed around a time in the past."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

from stackd.api.control.requests import REQUESTS, FoundRequests, RequestSearch
from stackd.api.control.usage_history import (
    USAGE_HISTORY,
    EventMark,
    MissingNode,
    ReleaseMark,
    RouteSeries,
    ServiceSeries,
    UsageHistory,
    UsageHistoryRequest,
)
from stackd.api.views.base import rfc3339
from stackd.base.control_characters import escape_line
from stackd.base.errors import NotFound
from stackd.base.time import DAY, MINUTE, SECOND, Instant
from stackd.cli.commands.services.request_logs import describe_missing, format_requests
from stackd.cli.commands.tasks.stats_history import (
    ROUTE_HEADERS,
    SERVICE_HEADERS,
    minute_text,
    missing_warnings,
    route_cells,
    service_cells,
    stacks_with,
    unknown_name,
)
from stackd.cli.core.invocation import Daemon
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import table
from stackd.cli.render.humanize import count, parse_instant, size_text
from stackd.cli.targets import Resolver

AROUND = 15 * MINUTE
"""The least time before and after the moment that is looked at."""
_ROUNDED_TO = 10 * MINUTE
"""Nodes keep a week in such intervals, so that the period and the day before it don't overlap."""

CHANGES_SHOWN = 30
REQUESTS_SHOWN = 10

_SPIKE_FACTOR = 1.5
_SPIKE_MIN_BYTES = 16 * 1024 * 1024
"""A peak of memory is pointed out if it exceeds the period's lowest by both. The figures are shown in any case."""


class Moment(msgspec.Struct, frozen=True, kw_only=True):
    """The changes and failures of a stack or service from `since` to `until`, which is the time around `at`.

    `summary` has it in sentences. `release_before` is the last release in the day before the period, and the other `_before`
    fields cover that day too. The requests are the last of their kind.
    """

    name: str
    stack: str
    at: str
    since: str
    until: str
    summary: tuple[str, ...]
    releases: tuple[ReleaseMark, ...]
    release_before: ReleaseMark | None
    events: tuple[EventMark, ...]
    events_left_out: bool
    services: tuple[ServiceSeries, ...]
    services_before: tuple[ServiceSeries, ...]
    routes: tuple[RouteSeries, ...]
    routes_before: tuple[RouteSeries, ...]
    failed_requests: FoundRequests
    slow_requests: FoundRequests
    missing: tuple[MissingNode, ...]


def explain_moment(daemon: Daemon, name: str, at: int) -> Moment:
    """Collect what happened to a stack or service around `at`. A task stands for its service. Raises NotFound."""
    since = Instant(at - AROUND - (at - AROUND) % _ROUNDED_TO)
    until = Instant(at + AROUND + -(at + AROUND) % _ROUNDED_TO)
    name, stack = _resolve(daemon, name, since, until)
    request = UsageHistoryRequest(since=since, until=until, stack=stack, names=(name,), points=60, marks=True)
    during = daemon.call(USAGE_HISTORY, request)
    since, until = parse_instant(during.since), parse_instant(during.until)
    before = _day_before(daemon, request, since)
    search = RequestSearch(names=(name,), since_ns=since, until_ns=until, limit=REQUESTS_SHOWN)
    return Moment(
        name=name,
        stack=stack,
        at=rfc3339(Instant(at)) or "",
        since=during.since,
        until=during.until,
        summary=tuple(summarize(during)),
        releases=during.releases,
        release_before=before.releases[-1] if before.releases else None,
        events=during.events,
        events_left_out=during.marks_left_out,
        services=during.services,
        services_before=before.services,
        routes=during.routes,
        routes_before=before.routes,
        failed_requests=daemon.call(REQUESTS, replace(search, statuses=((500, 599),))),
        slow_requests=daemon.call(REQUESTS, replace(search, slower_ns=SECOND)),
        missing=during.missing,
    )


def _resolve(daemon: Daemon, name: str, since: Instant, until: Instant) -> tuple[str, str]:
    """Return the full name and the stack of what a user has named. Only the history knows those that were removed."""
    if (target := Resolver(daemon).find(name)) is not None:
        return target.name if target.is_stack else target.services[0].name, target.stack
    history = daemon.call(USAGE_HISTORY, UsageHistoryRequest(since=since, until=until, names=(name,)))
    if not (stacks := stacks_with(name, history)):
        raise unknown_name(name, history)
    return name, stacks[-1]


def _day_before(daemon: Daemon, request: UsageHistoryRequest, end: Instant) -> UsageHistory:
    try:
        return daemon.call(USAGE_HISTORY, replace(request, since=Instant(end - DAY), until=end, points=0))
    except NotFound as error:
        if error.code != "period.unknown":
            raise
        return UsageHistory(since="", until="", step_seconds=0)  # the period is the oldest that is kept


def summarize(history: UsageHistory) -> Iterator[str]:
    """Yield a sentence for each release, kind of failure, peak of memory and route with errors in a period."""
    for release in history.releases:
        yield f"{_release_text(release)} began at {_clock(release.at)} ({release.state.replace('_', ' ')})."
    for kind in sorted({event.kind for event in history.events if event.is_failure} - {"task.restarted"}):
        *_, last = events = [event for event in history.events if event.kind == kind]
        times = count(sum(event.count for event in events), "time")
        yield f"{kind}: {times}, last for {last.subject} at {_clock(last.at)}: {last.message}"
    for series in history.services:
        if series.summary.restarts:
            yield f"{series.service} restarted {count(series.summary.restarts, 'time')}."
        yield from _memory_spike(series)
    for route in history.routes:
        if route.summary.errors or route.summary.slow:
            worst = max(route.points, key=lambda point: point.errors + point.slow, default=route.summary)
            yield (
                f"Of {count(route.summary.requests, 'request')} for {route.route}, {route.summary.errors} got a 5xx and "
                f"{route.summary.slow} took over a second, most at {_clock(worst.at)}."
            )


def _memory_spike(series: ServiceSeries) -> Iterator[str]:
    if peaks := [(point.task_memory_peak_bytes, point.at) for point in series.points if point.task_memory_peak_bytes]:
        (lowest, _), (highest, at) = min(peaks), max(peaks)
        if highest >= max(lowest * _SPIKE_FACTOR, lowest + _SPIKE_MIN_BYTES):
            yield f"A task of {series.service} reached {size_text(highest)} at {_clock(at)}; the low was {size_text(lowest)}."


def format_moment(moment: Moment) -> str:
    """Format the summary, followed by the changes, figures and requests behind it."""
    title = f"{moment.name} from {minute_text(moment.since)} to {minute_text(moment.until)} UTC:"
    lines = [title, *(f"  {escape_line(sentence)}" for sentence in moment.summary or [_nothing_text(moment)])]
    if (release := moment.release_before) is not None:
        lines.append(escape_line(f"  Before that: {_release_text(release)}, at {minute_text(release.at)}."))
    blocks = [wrap("\n".join(lines)), *_events(moment), *_figures(moment), *_requests(moment)]
    if warnings := list(_warnings(moment)):
        blocks.append(wrap("\n".join(f"warning: {escape_line(warning)}" for warning in warnings)))
    return "\n\n".join(blocks)


def _nothing_text(moment: Moment) -> str:
    if moment.services or moment.routes:
        return "No release, failure, restart or slow request was recorded."
    return "Nothing was recorded: no task of it was measured, and it got no request."


def _events(moment: Moment) -> Iterator[str]:
    by_importance = sorted(moment.events, key=lambda event: (event.is_failure, event.at), reverse=True)
    rows = [
        (event.at[11:19], event.kind, event.subject, event.message + (f" ({event.count} times)" if event.count > 1 else ""))
        for event in sorted(by_importance[:CHANGES_SHOWN], key=lambda event: event.at)
    ]
    if rows:
        more = len(moment.events) - len(rows)
        yield table(("TIME", "EVENT", "SUBJECT", "MESSAGE"), rows) + (
            f"\nand {more} more; use `-o json` to list all" if more else ""
        )


def _figures(moment: Moment) -> Iterator[str]:
    services = [(one.service, "then", *service_cells(one.summary)) for one in moment.services]
    services += [(one.service, "day before", *service_cells(one.summary)) for one in moment.services_before]
    if services:
        yield table(("SERVICE", "WHEN", *SERVICE_HEADERS), sorted(services, key=lambda row: row[0]))
    routes = [(one.route, "then", *route_cells(one.summary)) for one in moment.routes]
    routes += [(one.route, "day before", *route_cells(one.summary)) for one in moment.routes_before]
    if routes:
        yield table(("ROUTE", "WHEN", *ROUTE_HEADERS), sorted(routes, key=lambda row: row[0]))


def _requests(moment: Moment) -> Iterator[str]:
    failed = moment.failed_requests.items
    slow = (request for request in moment.slow_requests.items if request not in failed)
    if requests := sorted((*failed, *slow), key=lambda request: request.at):
        text = format_requests(requests)
        if moment.failed_requests.has_more or moment.slow_requests.has_more:
            command = ("stackd", "logs", "--requests", moment.name, "--since", moment.since, "--until", moment.until)
            text += f"\nthere are earlier ones; see `{shlex.join(command)}`"
        yield text


def _warnings(moment: Moment) -> Iterator[str]:
    yield from missing_warnings(moment.missing)
    if moment.events_left_out:
        yield "there were too many events to keep them all"
    searches = (replace(found, has_more=False) for found in (moment.failed_requests, moment.slow_requests))
    yield from dict.fromkeys(warning for found in searches for warning in describe_missing(found))


def _release_text(release: ReleaseMark) -> str:
    details = [
        release.label,
        f'"{release.subject}"' if release.subject else "",
        f"by {release.author}" if release.author else "",
    ]
    if release.restores:
        details.insert(0, f"back to release {release.restores}")
    described = ", ".join(filter(None, details))
    return f"Release {release.number} of {release.stack}" + (f" ({described})" if described else "")


def _clock(at: str) -> str:
    return at[11:16]
