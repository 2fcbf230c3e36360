"""Tells whether a route's server errors are a thing of the past. Pure."""

from __future__ import annotations

from stackd.engine.slots.routes.request_waits import takes_traffic_on_all_ports
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.ingress.traffic import STATUS_CLASSES
from stackd.manager.core.ingress_activity import SAMPLE_NS, Sample, Series

STREAK = 3
"""Number of good answers in a row after which earlier errors are forgotten, and of new errors that end such a recovery."""


def has_recovered(series: Series, *, answers: int = 1) -> bool:
    """Return True if a route has given this many good `answers` since its last error, or has hardly failed since a streak.

    A 4xx proves nothing: a broken application still refuses the paths that scanners try.
    """
    later_errors = 0
    good = 0
    for sample in reversed(series.samples):
        if errors := _count(sample, "5xx"):
            later_errors += errors
            good = 0
            continue
        good += _count(sample, "2xx", "3xx")
        if good >= answers and not later_errors:
            return True
        if good >= STREAK:
            return later_errors < STREAK
    return False


def has_only_newer_tasks(view: View, service: Service, series: Series) -> bool:
    """Return True if every task that serves a route has started after its last error."""
    failed_until = max((sample.at + SAMPLE_NS for sample in series.samples if _count(sample, "5xx")), default=0)
    serving = [task for task in view.each_task_of_service(service.id) if takes_traffic_on_all_ports(view, task)]
    return bool(serving) and all(view.status_of(task.id).running_at > failed_until for task in serving)


def last_error_at(series: Series) -> int:
    """Return the start of the newest sample with a server error, or 0."""
    return next((sample.at for sample in reversed(series.samples) if _count(sample, "5xx")), 0)


def _count(sample: Sample, *classes: str) -> int:
    return sum(count for name, count in zip(STATUS_CLASSES, sample.counts, strict=False) if name in classes)
