"""Combines the extracts of all nodes into the history of the cluster. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from stackd.base.time import MINUTE
from stackd.usage_history.extract import Extract, Steps
from stackd.usage_history.marks import KeptEvent
from stackd.usage_history.periods import Period
from stackd.usage_history.rows import Kind, Row, Series, across_nodes


def combine_series(extracts: Iterable[Extract]) -> dict[Series, Steps]:
    """Return the series of services and routes, sorted, each with its steps in order. Disks stay with their nodes."""
    parts: defaultdict[Series, defaultdict[int, list[Row]]] = defaultdict(lambda: defaultdict(list))
    for found in extracts:
        for key, steps in found.series.items():
            if (series := Series.from_key(key)).kind is not Kind.DISK:
                for step, row in steps.items():
                    parts[series][step].append(row)
    return {
        series: {step: across_nodes(series.kind, rows) for step, rows in sorted(steps.items())}
        for series, steps in sorted(parts.items())
    }


def combine_events(extracts: Iterable[Extract], period: Period) -> list[KeptEvent]:
    """Return each step's events once. All managers record them, and the one that has counted the most has missed the fewest."""
    by_count = sorted((event for found in extracts for event in found.events), key=lambda event: (event.count, event.at))
    return list({(period.step_of(event.at // MINUTE), event.key): event for event in by_count}.values())
