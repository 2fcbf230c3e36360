"""Turns the history that was collected from the nodes into views. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache

from stackd.api.control.usage_history import (
    DiskPoint,
    DiskSeries,
    EventMark,
    ReleaseMark,
    RoutePoint,
    RouteSeries,
    ServicePoint,
    ServiceSeries,
    UsageHistory,
)
from stackd.api.views.base import rfc3339
from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, Instant
from stackd.ingress.traffic import LATENCY_BOUNDS_MS, STATUS_CLASSES
from stackd.manager.usage.history import Collected
from stackd.usage_history.combine import combine_events, combine_series
from stackd.usage_history.extract import MAX_MARKS, Steps
from stackd.usage_history.marks import KeptEvent, KeptRelease, latest_releases, limit_events
from stackd.usage_history.periods import Period
from stackd.usage_history.rows import CPU_UNITS, Disk, Kind, Row, Series, Usage, over_time

_SLOW_MS = 1_000


def history_view(collected: Collected, node_names: Mapping[NodeId, str], releases: Sequence[KeptRelease]) -> UsageHistory:
    """Build the answer. `releases` are the period's releases that the cluster's state still has."""
    period = collected.period
    extracts = collected.extracts.values()
    series = combine_series(extracts)
    events = combine_events(extracts, period)
    releases = latest_releases((*(release for found in extracts for release in found.releases), *releases))
    return UsageHistory(
        since=_time(period.start),
        until=_time(period.end),
        step_seconds=60 * (period.step or period.end - period.start),
        services=tuple(_services(series, period)),
        routes=tuple(_route(one, steps, period) for one, steps in series.items() if one.kind is Kind.ROUTE),
        disks=tuple(sorted(_disks(collected, node_names), key=lambda disk: (disk.node, disk.path))),
        releases=tuple(map(_release_mark, sorted(releases, key=lambda release: release.at)[-MAX_MARKS:])),
        events=tuple(map(_event_mark, sorted(limit_events(events, MAX_MARKS), key=lambda event: event.at))),
        marks_left_out=max(len(events), len(releases)) > MAX_MARKS or any(found.lacks_marks for found in extracts),
        missing=collected.missing,
    )


def _services(series: Mapping[Series, Steps], period: Period) -> Iterator[ServiceSeries]:
    for stack, service in sorted({(one.stack, one.service) for one in series if one.kind is not Kind.ROUTE}):
        usage = series.get(Series(Kind.USAGE, stack, service), {})
        restarts = {step: count for step, (count,) in series.get(Series(Kind.RESTARTS, stack, service), {}).items()}
        whole = over_time(Kind.USAGE, list(usage.values())) if usage else None
        steps = sorted(usage.keys() | restarts.keys()) if period.step else []
        yield ServiceSeries(
            stack=stack,
            service=service,
            summary=_service_point(period.start, whole, sum(restarts.values())),
            points=tuple(_service_point(step, usage.get(step), restarts.get(step, 0)) for step in steps),
        )


def _service_point(minute: int, row: Row | None, restarts: int) -> ServicePoint:
    if row is None:
        return ServicePoint(at=_time(minute), restarts=restarts)
    usage = Usage._make(row)
    return ServicePoint(
        at=_time(minute),
        cpu_percent=_percent(usage.cpu / usage.minutes),
        cpu_peak_percent=_percent(usage.cpu_peak),
        task_cpu_peak_percent=_percent(usage.task_cpu_peak),
        memory_bytes=usage.memory // usage.minutes,
        memory_peak_bytes=usage.memory_peak,
        task_memory_peak_bytes=usage.task_memory_peak,
        received_bytes_per_second=usage.received // usage.minutes,
        sent_bytes_per_second=usage.sent // usage.minutes,
        restarts=restarts,
    )


def _route(series: Series, steps: Steps, period: Period) -> RouteSeries:
    return RouteSeries(
        stack=series.stack,
        service=series.service,
        route=series.name,
        summary=_route_point(period.start, over_time(Kind.ROUTE, list(steps.values()))),
        points=tuple(_route_point(step, row) for step, row in steps.items() if period.step),
    )


def _route_point(minute: int, row: Row) -> RoutePoint:
    responses = dict(zip(STATUS_CLASSES, row, strict=False))
    slower_than = dict(zip(LATENCY_BOUNDS_MS, row[len(STATUS_CLASSES) :], strict=True))
    requests = sum(responses.values())

    def bound_for(percent: int) -> int | None:
        return next((bound for bound, slower in slower_than.items() if 100 * slower <= (100 - percent) * requests), None)

    return RoutePoint(
        at=_time(minute),
        requests=requests,
        client_errors=responses["4xx"],
        errors=responses["5xx"],
        slow=slower_than[_SLOW_MS],
        p50_ms=bound_for(50),
        p95_ms=bound_for(95),
    )


def _disks(collected: Collected, node_names: Mapping[NodeId, str]) -> Iterator[DiskSeries]:
    period = collected.period
    for node_id, found in collected.extracts.items():
        for key, steps in found.series.items():
            if (series := Series.from_key(key)).kind is Kind.DISK:
                yield DiskSeries(
                    node=node_names[node_id],
                    path=series.name,
                    summary=_disk_point(period.start, over_time(Kind.DISK, list(steps.values()))),
                    points=tuple(_disk_point(step, row) for step, row in sorted(steps.items()) if period.step),
                )


def _disk_point(minute: int, row: Row) -> DiskPoint:
    disk = Disk._make(row)
    return DiskPoint(at=_time(minute), used_bytes=disk.used_bytes, free_bytes=disk.free_bytes, percent=disk.permille / 10)


def _release_mark(release: KeptRelease) -> ReleaseMark:
    return ReleaseMark(
        at=rfc3339(release.at) or "",
        stack=release.stack,
        number=release.number,
        label=release.label,
        subject=release.subject,
        author=release.author,
        state=release.state,
        restores=release.restores,
    )


def _event_mark(event: KeptEvent) -> EventMark:
    return EventMark(
        at=rfc3339(event.at) or "",
        stack=event.stack,
        kind=event.kind,
        subject=event.subject,
        message=event.message,
        count=event.count,
        is_failure=event.is_failure,
    )


def _percent(units: float) -> float:
    return round(100 * units / CPU_UNITS, 1)


@lru_cache(4096)
def _time(minute: int) -> str:
    return rfc3339(Instant(minute * MINUTE)) or ""
