"""The leader's observations of the ingress proxies: request counts by route and by task, and routes that it could not send.

It is kept in memory and not replicated, so a new leader starts with none.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterable
from functools import reduce
from typing import NamedTuple

from stackd.base.ids import TaskId
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.state.view import View
from stackd.ingress.traffic import Counts, TrafficReport, add_counts
from stackd.manager.core.answer_counts import AnswerCounts
from stackd.manager.core.canary_counts import CanaryCounts

HISTORY_NS = 5 * MINUTE
SAMPLE_NS = 5 * SECOND
"""Reports that arrive within this time are kept as one sample."""


class Sample(NamedTuple):
    """The counts of the HTTP responses that ingress proxies reported from the time `at` until the next sample."""

    at: Instant
    counts: Counts


class Series:
    """The HTTP response counts of one route or task: their `total`, and the `samples` of the last HISTORY_NS, oldest first."""

    def __init__(self) -> None:
        self.total: Counts = ()
        self.samples: deque[Sample] = deque(maxlen=HISTORY_NS // SAMPLE_NS)

    def add(self, now: Instant, counts: Counts) -> None:
        self.total = add_counts(self.total, counts)
        if self.samples and 0 <= now - self.samples[-1].at < SAMPLE_NS:
            self.samples[-1] = Sample(self.samples[-1].at, add_counts(self.samples[-1].counts, counts))
        else:
            self.samples.append(Sample(now, counts))

    def since(self, start: int) -> Counts:
        """Return the sum of the HTTP response counts in the samples that began at or after the time `start`."""
        return total_of(sample.counts for sample in self.samples if sample.at >= start)


def total_of(counts: Iterable[Counts]) -> Counts:
    return reduce(add_counts, counts, ())


class IngressActivity:
    """The request counts of all ingress proxies. `errors` has the reason why a route answers 503, by route name, if the reason
    is not visible in the cluster state: for example, the content of a secret.
    """

    def __init__(
        self, now: Callable[[], Instant] = lambda: Instant(0), cluster_time: Callable[[], Instant] | None = None
    ) -> None:
        self._now = now
        self._cluster_time = cluster_time or now
        self._cleared_at = now()
        self.routes: dict[str, Series] = {}
        self.tasks: dict[TaskId, Series] = {}
        self.errors: dict[str, str] = {}
        self.canaries = CanaryCounts()
        self.answers = AnswerCounts()

    def record(self, report: TrafficReport, routes: Container[str], view: View) -> None:
        """Add the HTTP request counts that a node has reported, ignoring those for routes that aren't in `routes` and for
        unknown tasks.
        """
        now = self._now()
        for name, counts in report.routes:
            if name in routes:
                self.routes.setdefault(name, Series()).add(now, counts)
        for task, counts in report.tasks:
            if task in view.tasks:
                self.tasks.setdefault(task, Series()).add(now, counts)
        self.canaries.record(now, report.compared, view)
        self.answers.record(self._cluster_time(), report, view)

    @property
    def has_full_history(self) -> bool:
        """Return True once HTTP requests have been counted for HISTORY_NS. Until then, a lack of errors may only be a lack of
        data.
        """
        return self._now() - self._cleared_at >= HISTORY_NS

    def clear(self) -> None:
        self._cleared_at = self._now()
        self.canaries.retain(())
        self.answers.clear()
        for table in (self.routes, self.tasks, self.errors):
            table.clear()
