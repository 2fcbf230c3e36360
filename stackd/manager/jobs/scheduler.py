"""The leader's timer for jobs on a schedule.

It only reports that a time has come, because evaluating a schedule reads the time zone database. The engine decides whether a
run starts. Schedules follow the cluster time, so a wrong clock on a leader neither repeats runs nor suspends them.
"""

from __future__ import annotations

import asyncio

from stackd.base.errors import StackdError
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ScheduledTime
from stackd.engine.state.model import Service
from stackd.manager.core.cluster_time import FASTEST
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.views.services.runs import next_scheduled_time

SLEEP_SECONDS = (0.05, 60.0)
"""Shortest and longest wait for the next scheduled time. The upper limit bounds the delay after a host was suspended."""


class JobScheduler:
    """Reports the scheduled times of jobs to the engine when they come."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._timer: asyncio.TimerHandle | None = None
        self.controller = Controller("job-schedules", self._reconcile, (Service,))

    async def _reconcile(self) -> None:
        times = []
        for service in self._writer.view.triggered_jobs():
            with self.controller.isolated(f"evaluate the schedule of job {service.name}", service.name):
                if (time := _next_time(service)) is not None:
                    times.append(time)
        if self._timer is not None:
            self._timer.cancel()
        if not times:
            return
        now = self._writer.cluster_time()
        shortest, longest = SLEEP_SECONDS
        seconds = (min(time.due for time in times) - now) / SECOND / FASTEST
        self._timer = asyncio.get_running_loop().call_later(min(max(seconds, shortest), longest), self.controller.wake)
        for time in times:
            if time.due <= now:
                await self._writer.submit(time)


def _next_time(service: Service) -> ScheduledTime | None:
    try:
        due = next_scheduled_time(service)
    except StackdError:  # an unknown time zone, which the cluster's status reports
        return None
    return None if due is None else ScheduledTime(service=service.id, due=due)
