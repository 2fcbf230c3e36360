"""Handlers for the resource usage of services and hosts."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from stackd.api.control.stats import (
    HOST_STATS,
    STATS,
    HostStatsList,
    ServiceUsage,
    Stats,
    StatsRequest,
    TaskStats,
    UnmeasuredTask,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId, TaskId
from stackd.base.time import HOUR, SECOND, Instant
from stackd.engine.orchestrate.triggered_jobs import current_run
from stackd.engine.state.model import Service, Task
from stackd.engine.state.values import Role
from stackd.manager.core.lookup import find_service, node_name
from stackd.manager.core.writer import Writer
from stackd.manager.usage.history import Question
from stackd.manager.usage.monitor import UsageMonitor, running_tasks
from stackd.manager.usage.totals import TaskSample
from stackd.manager.views.services.tasks import task_name
from stackd.usage_history.combine import combine_series
from stackd.usage_history.rows import Kind, Series
from stackd.usage_history.selection import Selection

RESTARTS_TIMEOUT_SECONDS = 2.0
"""A manager that hangs holds up a measurement for this long. The others have counted the same restarts."""


class StatsHandlers:
    """RPC handlers for `stackd stats` and the dashboard's nodes."""

    def __init__(self, writer: Writer, monitor: UsageMonitor) -> None:
        self._writer = writer
        self._monitor = monitor

    @handles(STATS)
    async def stats(self, request: StatsRequest, caller: Caller) -> Stats:
        view = self._writer.view
        services = [find_service(view, name) for name in request.services] or [
            service for service in view.services.values() if not (service.removing or _is_finished_command(service))
        ]
        wanted = {service.id: (service, running_tasks(view, view.tasks_of_service(service.id))) for service in services}
        samples: dict[TaskId, TaskSample] = {}
        errors: dict[NodeId, str] = {}

        async def measure(node_id: NodeId) -> None:
            try:
                found = await self._monitor.measure(node_id)
            except StackdError as error:
                errors[node_id] = error.message
            else:
                samples.update((one, found[one]) for one in found if (task := view.tasks.get(one)) and task.node_id == node_id)

        nodes = {task.node_id for _, tasks in wanted.values() for task in tasks}
        restarts, _ = await asyncio.gather(self._recent_restarts(), asyncio.gather(*map(measure, nodes)))
        items = []
        for service, tasks in wanted.values():
            count = None if restarts is None else restarts.get(Series(Kind.RESTARTS, service.stack, service.name), 0)
            items.append(replace(self._usage(service, tasks, samples, errors), restarts=count))
        return Stats(items=tuple(items))

    async def _recent_restarts(self) -> dict[Series, int] | None:
        """Return the restarts of the last hour, or None if no manager's history can be read."""
        now = self._writer.now
        question = Question(Instant(now - HOUR), now, Selection(kinds=(Kind.RESTARTS,)))
        managers = (node for node in self._writer.view.nodes.values() if node.role is Role.MANAGER)
        extracts = (await self._monitor.history.collect(question, managers, RESTARTS_TIMEOUT_SECONDS)).extracts
        if not extracts:
            return None
        return {series: count for series, steps in combine_series(extracts.values()).items() for (count,) in steps.values()}

    def _usage(
        self, service: Service, tasks: Sequence[Task], samples: Mapping[TaskId, TaskSample], errors: Mapping[NodeId, str]
    ) -> ServiceUsage:
        view = self._writer.view
        measured, unmeasured, limits = [], [], []
        still_running = running_tasks(view, (task for task in tasks if task.id in view.tasks))
        for task in sorted(still_running, key=lambda task: (task.slot, node_name(view, task.node_id))):
            name, node = task_name(view, service.name, task), node_name(view, task.node_id)
            limits.append(row.spec.limits.memory_bytes if (row := view.specs.get(task.spec)) else 0)
            if (sample := samples.get(task.id)) is None or (status := view.node_statuses.get(task.node_id)) is None:
                unmeasured.append(UnmeasuredTask(id=task.id, task=name, node=node, error=errors.get(task.node_id, "")))
            else:
                measured.append(_task_stats(name, node, sample, limits[-1] or status.description.resources.memory_bytes))
        return ServiceUsage(
            service=service.name,
            stack=service.stack,
            tasks=tuple(measured),
            unmeasured=tuple(unmeasured),
            memory_limit_bytes=sum(limits) if all(limits) else 0,
        )

    @handles(HOST_STATS)
    async def hosts(self, request: Empty, caller: Caller) -> HostStatsList:
        return HostStatsList(items=await self._monitor.hosts.current())


def _is_finished_command(service: Service) -> bool:
    return service.one_off is not None and current_run(service) is None


def _task_stats(task: str, node: str, sample: TaskSample, memory_limit: int) -> TaskStats:
    now, before, seconds = sample
    return TaskStats(
        task=task,
        node=node,
        cpu_percent=round(100 * max(0, now.cpu_ns - before.cpu_ns) / SECOND / seconds, 1) if before is not None else 0.0,
        memory_bytes=now.memory_bytes,
        memory_limit_bytes=memory_limit,
        received_bytes=now.received_bytes,
        sent_bytes=now.sent_bytes,
        read_bytes=now.read_bytes,
        written_bytes=now.written_bytes,
        threads=now.threads,
    )
