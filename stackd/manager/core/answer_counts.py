"""The leader's counts of the latest answers of each version of a service. They are kept in memory only."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import NamedTuple

from stackd.base.ids import ServiceId, SpecDigest
from stackd.base.time import SECOND, Instant
from stackd.engine.slots.readiness import ready_at
from stackd.engine.state.view import View
from stackd.engine.update.failing_answers import awaits_verdict
from stackd.ingress.traffic import TrafficReport

PERIODS_KEPT = 64
"""Number of periods that are kept for a version. Each has a request, so they are more than a verdict reads."""

PERIOD_NS = SECOND
VERSIONS_KEPT = 3


class Answers(NamedTuple):
    """The requests that were reported in the period from `at`, and how many of them went wrong.

    `errors` counts them as for a canary. `failed` has only the 5xx that a task has sent, and that weren't deliberate.
    """

    at: Instant
    requests: int
    errors: int
    failed: int

    def plus(self, other: Answers) -> Answers:
        """Return the sum of both counts, with the time of the first."""
        return Answers(self.at, self.requests + other.requests, self.errors + other.errors, self.failed + other.failed)


class AnswerCounts:
    """The answers of all routed services. `on_update` is called when those of an unfinished update arrive."""

    def __init__(self) -> None:
        self.on_update: Callable[[], None] = lambda: None
        self._periods: dict[ServiceId, dict[SpecDigest, deque[Answers]]] = {}

    def record(self, now: Instant, report: TrafficReport, view: View) -> None:
        """Add one node's counts. A task that has never been ready is left out, because it may still be loading."""
        counts = dict(report.tasks)
        failed = dict(report.failed)
        for task in filter(None, map(view.tasks.get, counts | failed)):
            if not ready_at(view, task):
                continue
            by_class = counts.get(task.id) or (0,)
            self._add(view, task.service_id, task.spec, Answers(now, sum(by_class), by_class[-1], failed.get(task.id, 0)))
            rollout = view.rollouts.get(task.service_id)
            if rollout is not None and awaits_verdict(rollout) and (task.id in failed or rollout.failing_answers):
                self.on_update()

    def _add(self, view: View, service: ServiceId, spec: SpecDigest, answers: Answers) -> None:
        if service not in self._periods and len(self._periods) >= 2 * len(view.services):
            self._periods = {known: versions for known, versions in self._periods.items() if known in view.services}
        versions = self._periods.setdefault(service, {})
        periods = versions.pop(spec, None) or deque(maxlen=PERIODS_KEPT)
        versions[spec] = periods  # the version that has answered last comes last
        if len(versions) > VERSIONS_KEPT:
            del versions[next(iter(versions))]
        if periods and 0 <= answers.at - periods[-1].at < PERIOD_NS:
            periods[-1] = periods[-1].plus(answers)
        else:
            periods.append(answers)

    def of_version(self, service: ServiceId, spec: SpecDigest) -> Iterable[Answers]:
        return self._periods.get(service, {}).get(spec, ())

    def of_other_versions(self, service: ServiceId, spec: SpecDigest) -> Iterable[Answers]:
        versions = self._periods.get(service, {})
        return [answers for other, periods in versions.items() if other != spec for answers in periods]

    def clear(self) -> None:
        self._periods = {}
