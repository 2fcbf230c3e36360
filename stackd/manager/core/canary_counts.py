"""The leader's counts of the responses of each canary and of the old tasks beside it. They are kept in memory only."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from stackd.base.ids import ServiceId, TaskId
from stackd.base.time import SECOND, Instant
from stackd.engine.state.status import Rollout
from stackd.engine.state.values.canary import CanaryPhase
from stackd.engine.state.view import View
from stackd.ingress.traffic import Counts

RECENT_NS = 30 * SECOND
"""Length of the latest period, which is also judged by itself, so that hours without errors don't hide a recent failure."""


class Tally(NamedTuple):
    """A count of HTTP requests, and of how many of them failed with 5xx or got no response."""

    requests: int = 0
    errors: int = 0

    def plus(self, other: Tally, sign: int = 1) -> Tally:
        return Tally(self.requests + sign * other.requests, self.errors + sign * other.errors)


class Comparison(NamedTuple):
    """The request and error counts of a canary and of the old tasks over the same period."""

    new: Tally = Tally()
    old: Tally = Tally()

    def plus(self, other: Comparison, sign: int = 1) -> Comparison:
        return Comparison(self.new.plus(other.new, sign), self.old.plus(other.old, sign))


class CanaryTraffic:
    """The request and error counts collected during one canary.

    `total` and `recent` begin with the canary's first response. Otherwise an outage of a shared dependency would look worse
    for a canary that was slow to start. `missed` counts the responses of the old tasks until then, while the canary
    was running.
    """

    def __init__(self, generation: int = 0) -> None:
        self.generation = generation
        self.total = self.recent = Comparison()
        self.missed = 0
        self._reports: deque[tuple[Instant, Comparison]] = deque()

    def add(self, now: Instant, report: Comparison, *, is_starting: bool = False) -> None:
        if not self.total.new.requests and not report.new.requests:
            self.missed += 0 if is_starting else report.old.requests
            return
        self.total, self.recent = self.total.plus(report), self.recent.plus(report)
        self._reports.append((now, report))
        while now - self._reports[0][0] > RECENT_NS:
            self.recent = self.recent.plus(self._reports.popleft()[1], -1)


class CanaryCounts:
    """The request and error counts of all running canaries. `changed` is set whenever a node reports requests for one of
    them.
    """

    def __init__(self) -> None:
        self.changed = asyncio.Event()
        self._traffic: dict[ServiceId, CanaryTraffic] = {}

    def of(self, rollout: Rollout) -> CanaryTraffic:
        found = self._traffic.get(rollout.service_id)
        return found if found is not None and found.generation == rollout.generation else CanaryTraffic(rollout.generation)

    def record(self, now: Instant, responses: Iterable[tuple[TaskId, Counts]], view: View) -> None:
        """Add one node's request counts per task to the totals of the running canaries. Counts for services without a canary,
        and for earlier canaries, are ignored.
        """
        reports: dict[ServiceId, Comparison] = {}
        starting: set[ServiceId] = set()
        for task_id, counts in responses:
            task = view.tasks.get(task_id)
            rollout = view.rollouts.get(task.service_id) if task is not None else None
            if task is None or rollout is None or rollout.canary is None or not rollout.canary.has_tasks or not counts:
                continue
            if not task.is_canary or task.rollout == rollout.generation:
                tally = Tally(sum(counts), counts[-1])
                report = Comparison(new=tally) if task.is_canary else Comparison(old=tally)
                reports[task.service_id] = report.plus(reports.get(task.service_id, Comparison()))
                self._traffic[task.service_id] = self.of(rollout)
                if rollout.canary.phase is CanaryPhase.STARTING:
                    starting.add(task.service_id)
        for service_id, report in reports.items():
            self._traffic[service_id].add(now, report, is_starting=service_id in starting)
            self.changed.set()

    def retain(self, services: Iterable[ServiceId]) -> None:
        """Forget the canary request counts of all services except these."""
        self._traffic = {service: self._traffic[service] for service in services if service in self._traffic}
