"""Collects the resource usage of all tasks on the leader. Nothing is replicated, so a new leader starts its totals at zero."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator

from stackd.api.agent.messages import USAGE
from stackd.api.agent.usage import TaskCounters, UsageReport, UsageRequest
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.base.time import SECOND, Instant
from stackd.engine.state.model import Event, Task
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.usage.history import HistoryCollector
from stackd.manager.usage.hosts import HostUsage
from stackd.manager.usage.totals import TaskSample, Totals

INTERVAL_SECONDS = 15

MEASURE_SECONDS = 1.0
"""Time between the two samples of a measurement that a user has asked for."""


def running_tasks(view: View, tasks: Iterable[Task]) -> list[Task]:
    """Return the tasks that can be measured, including those that run but aren't healthy yet."""
    return [
        task
        for task in tasks
        if (status := view.status_of(task.id)).state is TaskState.RUNNING or (status.state is TaskState.STARTING and status.pid)
    ]


class UsageMonitor:
    """Polls the nodes every INTERVAL_SECONDS. `services` has the usage of each service that existed at the last poll."""

    def __init__(self, writer: Writer, session_of: SessionLookup) -> None:
        self.services: defaultdict[ServiceId, Totals] = defaultdict(Totals)
        self.hosts = HostUsage(writer, session_of)
        self.history = HistoryCollector(writer, session_of)
        self.controller = Controller("usage", self.poll, interval_seconds=INTERVAL_SECONDS, delay_seconds=MEASURE_SECONDS)
        self._writer = writer
        self._session_of = session_of
        self._polled_at: Instant | None = None
        self._reports: dict[NodeId, UsageReport] = {}
        writer.listen(self._count_restarts)

    async def poll(self) -> None:
        """Poll the nodes for their tasks' resource usage, and add it to the totals of every service."""
        view = self._writer.view
        samples: defaultdict[ServiceId, list[TaskSample]] = defaultdict(list)

        async def poll_node(node_id: NodeId) -> None:
            for task in (tasks := running_tasks(view, view.tasks_of_node(node_id))):
                samples.setdefault(task.service_id, [])
            try:
                report = await self._query(node_id) if tasks else None
            except StackdError:
                return
            if report is not None:
                by_id = {task.id: task for task in tasks}
                for sample in _samples(report, self._reports.get(node_id)):
                    if task_of_sample := by_id.get(sample.now.id):
                        samples[task_of_sample.service_id].append(self._from_start_if_new(sample))
                self._reports[node_id] = report

        async def poll_isolated(node_id: NodeId) -> None:
            with self.controller.isolated(f"collect the resource usage of node {node_id}", node_id):
                await poll_node(node_id)

        async with asyncio.TaskGroup() as group:
            for node in list(view.nodes.values()):
                group.create_task(poll_isolated(node.id))
                await asyncio.sleep(0)  # a large cluster's tasks are counted a node at a time
        self._polled_at = self._writer.now
        for service in view.services.values():
            own = samples.get(service.id)
            self.services[service.id].record(own or (), has_tasks=own is not None)
        for service_id in [one for one in self.services if one not in view.services]:
            del self.services[service_id]
        self._reports = {node_id: report for node_id, report in self._reports.items() if node_id in view.nodes}

    async def measure(self, node_id: NodeId) -> dict[TaskId, TaskSample]:
        """Measure the resource usage of a node's tasks for MEASURE_SECONDS. Raises Unavailable."""
        first = await self._query(node_id)
        await asyncio.sleep(MEASURE_SECONDS)
        second = await self._query(node_id)
        return {sample.now.id: sample for sample in _samples(second, first)}

    async def _query(self, node_id: NodeId) -> UsageReport:
        return await self._session_of(node_id).queries.ask(USAGE, UsageRequest())

    def _from_start_if_new(self, sample: TaskSample) -> TaskSample:
        """Count a task's resource usage from zero if it has started since the last poll. For any other task, the first sample
        only serves as the baseline for the next.
        """
        status = self._writer.view.statuses.get(sample.now.id)
        if sample.before is None and self._polled_at and status is not None and status.running_at >= self._polled_at:
            return TaskSample(sample.now, TaskCounters(id=sample.now.id), INTERVAL_SECONDS)
        return sample

    def _count_restarts(self, changes: Changes) -> None:
        for row in changes.puts if self._writer.is_leader else ():
            if isinstance(row, Event) and row.kind == "task.restarted":
                service = self._writer.view.service_named(row.subject.rpartition(".")[0])
                if service is not None:
                    self.services[service.id].restarts += 1


def _samples(report: UsageReport, earlier: UsageReport | None) -> Iterator[TaskSample]:
    """Pair each task's resource usage counters in a node's report with those in an earlier report, unless the node's clock was
    reset in between.
    """
    seconds = (report.at_ns - earlier.at_ns) / SECOND if earlier is not None else 0.0
    before = {one.id: one for one in earlier.tasks} if earlier is not None and seconds > 0 else {}
    return (TaskSample(one, before.get(one.id), seconds) for one in report.tasks)
