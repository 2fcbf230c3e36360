"""`stackd stats --since`: show the history of services, routes and disks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from stackd.api.control.usage_history import (
    USAGE_HISTORY,
    DiskSeries,
    MissingNode,
    RoutePoint,
    ServicePoint,
    ServiceSeries,
    UsageHistory,
    UsageHistoryRequest,
)
from stackd.base.errors import NotFound
from stackd.base.time import Instant
from stackd.cli.core.invocation import Daemon
from stackd.cli.render.formats import table
from stackd.cli.render.humanize import size_text
from stackd.cli.targets import Resolver

POINTS = 60
"""The most steps of a period, unless the caller chooses."""

SERVICE_HEADERS = ("CPU", "TASK PEAK", "MEMORY", "TASK PEAK", "RESTARTS")
ROUTE_HEADERS = ("REQUESTS", "4XX", "5XX", "SLOW", "P50", "P95")


def fetch_history(daemon: Daemon, names: Sequence[str], since: int, until: int = 0, points: int = POINTS) -> UsageHistory:
    """Return the history of the named stacks and services, or of everything. One that has been removed needs its full name.

    Raises NotFound for a name that neither the cluster nor its history knows.
    """
    resolver = Resolver(daemon)
    targets = {name: resolver.find(name) for name in names}
    full_names = tuple(
        name if target is None else target.name if target.is_stack else target.services[0].name
        for name, target in targets.items()
    )
    request = UsageHistoryRequest(since=Instant(since), until=Instant(until), names=full_names, points=points)
    history = daemon.call(USAGE_HISTORY, request)
    for name, target in targets.items():
        if target is None and not stacks_with(name, history):
            raise unknown_name(name, history)
    return history


def stacks_with(name: str, history: UsageHistory) -> list[str]:
    """Return the stacks of the series that belong to the stack or service `name`."""
    owners = [(series.stack, series.service) for series in history.services]
    owners += [(series.stack, service) for series in history.routes for service in series.service.split(",")]
    return sorted({stack for stack, service in owners if name in (stack, service)})


def unknown_name(name: str, history: UsageHistory) -> NotFound:
    lacking = "".join(f"; {warning}" for warning in missing_warnings(history.missing))
    message = f'no stack or service named "{name}" exists, or has a history in that period{lacking}'
    return NotFound("service.unknown", message, hint="run `stackd stats --since 30d` to list those that have a history")


def missing_warnings(missing: Iterable[MissingNode]) -> list[str]:
    return [f"the history of node {one.node} is incomplete: {one.reason}" for one in missing]


def sort_services(history: UsageHistory, sort: str | None) -> UsageHistory:
    """Put the services with the highest mean first, of `cpu` or else of memory."""

    def mean(series: ServiceSeries) -> float:
        return (series.summary.cpu_percent if sort == "cpu" else series.summary.memory_bytes) or 0

    return replace(history, services=tuple(sorted(history.services, key=mean, reverse=True)))


def format_history(history: UsageHistory) -> str:
    """Format one row for each service, route and disk, followed by the steps of each service and route that has points."""
    period = f"From {minute_text(history.since)} to {minute_text(history.until)} UTC"
    blocks = [*_summaries(history), *_steps(history)]
    return "\n\n".join((f"{period}:", *blocks)) if blocks else f"{period}, nothing was recorded."


def _summaries(history: UsageHistory) -> Iterator[str]:
    if history.services:
        yield table(("SERVICE", *SERVICE_HEADERS), ((one.service, *service_cells(one.summary)) for one in history.services))
    if routes := sorted(history.routes, key=lambda series: -series.summary.requests):
        yield table(
            ("ROUTE", "SERVICE", *ROUTE_HEADERS), ((one.route, one.service, *route_cells(one.summary)) for one in routes)
        )
    if history.disks:
        yield table(("NODE", "DISK", "FULLEST", "USED", "FREE"), map(_disk_cells, history.disks))


def _steps(history: UsageHistory) -> Iterator[str]:
    for service in history.services:
        if service.points:
            rows = ((minute_text(point.at), service.service, *service_cells(point)) for point in service.points)
            yield table(("FROM", "SERVICE", *SERVICE_HEADERS), rows)
    for route in history.routes:
        if route.points:
            rows = ((minute_text(point.at), route.route, *route_cells(point)) for point in route.points)
            yield table(("FROM", "ROUTE", *ROUTE_HEADERS), rows)


def service_cells(point: ServicePoint) -> tuple[str, ...]:
    cpu = ("-" if percent is None else f"{percent:.1f}%" for percent in (point.cpu_percent, point.task_cpu_peak_percent))
    memory = ("-" if size is None else size_text(size) for size in (point.memory_bytes, point.task_memory_peak_bytes))
    return *cpu, *memory, str(point.restarts)


def route_cells(point: RoutePoint) -> tuple[str, ...]:
    counts = map(str, (point.requests, point.client_errors, point.errors, point.slow))
    return *counts, _bound_text(point.p50_ms), _bound_text(point.p95_ms)


def _bound_text(milliseconds: int | None) -> str:
    if milliseconds is None:
        return ">10s"
    return f"<={milliseconds}ms" if milliseconds < 1000 else f"<={milliseconds / 1000:g}s"


def _disk_cells(disk: DiskSeries) -> tuple[str, ...]:
    fullest = disk.summary
    return disk.node, disk.path, f"{fullest.percent:.1f}%", size_text(fullest.used_bytes), size_text(fullest.free_bytes)


def minute_text(at: str) -> str:
    """Shorten a time in RFC 3339 to `2030-01-31 14:15`."""
    return at[:16].replace("T", " ")
