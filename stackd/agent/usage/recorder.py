"""Feeds a node's history with the usage of its tasks, the counts of its proxy and the state of its disks."""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence

from stackd.agent.disk_usage import measure_disks
from stackd.agent.executor.proc_stats import process_age_ns
from stackd.agent.ingress import IngressNode
from stackd.agent.tasks.task_set import TaskSet
from stackd.agent.usage.history import NodeHistory
from stackd.agent.usage.minutes import TaskChange
from stackd.agent.usage.sampler import UsageSampler
from stackd.api.agent.usage import TaskCounters, UsageReport
from stackd.base.time import MILLISECOND, SECOND, Clock, Instant
from stackd.ingress.desired_state import IngressRoute
from stackd.usage_history.rows import Disk, Kind, Series

log = logging.getLogger(__name__)

TICK = 15 * SECOND
"""The interval of the recorder. Its ticks follow the clock, so that one comes just after the end of each minute."""

_PATIENCE_TICKS = 2
"""The leader pauses for one tick between its polls, so some ticks pass without one. Measuring is the largest cost."""

_TICK_DELAY = 100 * MILLISECOND
_SHORTEST_INTERVAL = 900 * MILLISECOND
"""The kernel counts CPU time in ticks, so that a shorter interval would show false peaks."""


class HistoryRecorder:
    """Records every measurement of `sampler`. The leader asks for one as often as the history needs it, so the recorder
    measures only if nobody has asked.
    """

    def __init__(
        self, history: NodeHistory, tasks: TaskSet, ingress: IngressNode, directories: Callable[[], Iterable[str]], clock: Clock
    ) -> None:
        self.history = history
        self.sampler = UsageSampler(on_report=self._record_usage)
        self._tasks = tasks
        self._ingress = ingress
        self._directories = directories
        self._clock = clock
        self._previous: UsageReport | None = None
        self._ticks_unasked = _PATIENCE_TICKS
        self._sites: Sequence[IngressRoute] = ()
        self._routes: dict[str, Series] = {}

    async def run(self) -> None:
        """Record until cancelled, and then store the current minute."""
        try:
            while True:
                try:
                    await self.tick()
                except Exception:  # the node's tasks matter more than their history
                    log.exception("failed to record the history")
                await asyncio.sleep((TICK - self._clock.now() % TICK + _TICK_DELAY) / SECOND)
        finally:
            self._record_traffic(self._clock.now())
            await self.history.store(is_final=True)

    async def tick(self) -> None:
        if self._ticks_unasked >= _PATIENCE_TICKS:
            await self.sampler.report(self._tasks.statuses().values())
            self._ticks_unasked = _PATIENCE_TICKS  # its own measurement doesn't count
        else:
            self._ticks_unasked += 1
        middle = Instant(self._clock.now() - TICK // 2)
        self._record_traffic(middle)
        for disk in measure_disks(self._directories()):
            row = Disk(round(10 * disk.percent), disk.used_bytes, disk.free_bytes)
            self.history.minutes.add_row(middle, Series(Kind.DISK, name=disk.path), row)
        await self.history.store()

    def _record_usage(self, report: UsageReport) -> None:
        previous = self._previous
        if previous is not None and report.at_ns - previous.at_ns < _SHORTEST_INTERVAL:
            return
        if previous is not None:
            services = self._changes(previous, report)
            self.history.minutes.add_usage(self._clock.now(), services, (report.at_ns - previous.at_ns) / SECOND)
        self._previous = report
        self._ticks_unasked = 0

    def _changes(self, previous: UsageReport, report: UsageReport) -> dict[str, list[TaskChange]]:
        """Pair the counters of each task with its earlier ones, by series."""
        earlier = {counters.id: counters for counters in previous.tasks}
        services = defaultdict(list)
        for counters in report.tasks:
            if (runner := self._tasks.runner(counters.id)) is None:
                continue
            before = earlier.get(counters.id)
            if before is None:
                # A task that has just started counts from zero. The totals of an adopted container would be a false peak.
                age_ns = process_age_ns(runner.status.pid)
                is_new = age_ns is not None and age_ns <= report.at_ns - previous.at_ns + SECOND
                before = TaskCounters(id=counters.id) if is_new else counters
            series = Series(Kind.USAGE, runner.assignment.stack, runner.assignment.service)
            services[series.key].append(TaskChange(before, counters))
        return services

    def _record_traffic(self, at: Instant) -> None:
        earlier = self._routes  # it has the routes that were removed during this tick
        if (sites := self._ingress.desired.sites) is not self._sites:
            self._sites = sites
            self._routes = route_series(sites)
        for name, counts in self._ingress.take_route_counts().items():
            if series := self._routes.get(name) or earlier.get(name):
                self.history.minutes.add_row(at, series, counts)


def route_series(sites: Iterable[IngressRoute]) -> dict[str, Series]:
    """Return the series of each route name. The proxy counts by name, so one that several stacks share belongs to none."""
    by_name = defaultdict(list)
    for site in sites:
        by_name[site.name].append(site)
    series = {}
    for name, sharing in by_name.items():
        stacks = {site.stack for site in sharing}
        services = ",".join(sorted({site.service for site in sharing}))
        series[name] = Series(Kind.ROUTE, stacks.pop() if len(stacks) == 1 else "", services, name)
    return series
