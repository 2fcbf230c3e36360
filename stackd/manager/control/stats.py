"""Handlers for the resource usage of services and hosts."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Mapping, Sequence

from stackd.api.control.stats import (
    HOST_STATS,
    STATS,
    STATS_HISTORY,
    HostStatsList,
    ServiceUsage,
    Stats,
    StatsHistory,
    StatsHistoryRequest,
    StatsRequest,
    TaskStats,
    UnmeasuredTask,
    UsagePoint,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId, TaskId
from stackd.base.time import SECOND
from stackd.engine.orchestrate.triggered_jobs import current_run
from stackd.engine.state.model import Service, Task
from stackd.manager.core.lookup import find_service, node_name
from stackd.manager.core.writer import Writer
from stackd.manager.usage.history import TaskSample
from stackd.manager.usage.monitor import UsageMonitor, running_tasks
from stackd.manager.views.services.tasks import task_name


class StatsHandlers:
    """RPC handlers for `stackd stats` and the dashboard's plots."""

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

        await asyncio.gather(*map(measure, {task.node_id for _, tasks in wanted.values() for task in tasks}))
        return Stats(items=tuple(self._usage(service, tasks, samples, errors) for service, tasks in wanted.values()))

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
        history = self._monitor.services.get(service.id)
        return ServiceUsage(
            service=service.name,
            stack=service.stack,
            tasks=tuple(measured),
            unmeasured=tuple(unmeasured),
            memory_limit_bytes=sum(limits) if all(limits) else 0,
            restarts=history.recent_restarts if history is not None else 0,
        )

    @handles(HOST_STATS)
    async def hosts(self, request: Empty, caller: Caller) -> HostStatsList:
        return HostStatsList(items=await self._monitor.hosts.current())

    @handles(STATS_HISTORY)
    async def history(self, request: StatsHistoryRequest, caller: Caller) -> StatsHistory:
        services = [one.id for one in self._writer.view.services_of_stack(request.stack) if request.service in ("", one.name)]
        points = (
            UsagePoint(
                age_seconds=(self._writer.now - at) // SECOND,
                cpu_percent=_known(100 * point.cpus),
                memory_bytes=_known(point.memory_bytes),
                received_bytes_per_second=_known(point.received),
                sent_bytes_per_second=_known(point.sent),
                restarts=round(point.restarts),
            )
            for at, point in self._monitor.history(services)
        )
        return StatsHistory(points=tuple(points))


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


def _known(value: float) -> float | None:
    return None if math.isnan(value) else round(value, 1)
