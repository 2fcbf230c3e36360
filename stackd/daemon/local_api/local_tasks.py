"""Handlers that show this node's own tasks and logs. They need no leader."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import aclosing

from msgspec.structs import replace

from stackd.agent.agent import Agent
from stackd.agent.logs.archive import log_task
from stackd.agent.logs.search import describe_failure
from stackd.agent.tasks.runner import TaskRunner
from stackd.api.agent.logs import WARNING, LogFilter, LogRequest, LogSearch, LogSelector, LogTask
from stackd.api.agent.messages import Assignment
from stackd.api.node import (
    LOCAL_LOGS,
    LOCAL_TASKS,
    LocalLogLines,
    LocalLogsRequest,
    LocalTasks,
    LocalTasksRequest,
    LocalTaskView,
)
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import LogLineView, rfc3339
from stackd.base.errors import NotFound, StackdError
from stackd.base.time import Instant
from stackd.daemon.roles.base import NO_CLUSTER
from stackd.daemon.roles.supervisor import Supervisor
from stackd.engine.state.task_state import TaskState

_NEW_TASKS_SECONDS = 1.0


class LocalTaskHandlers:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor

    @property
    def _agent(self) -> Agent:
        if self._supervisor.runtime.agent is None:
            raise NO_CLUSTER.with_traceback(None)
        return self._supervisor.runtime.agent

    @handles(LOCAL_TASKS)
    async def tasks(self, request: LocalTasksRequest, caller: Caller) -> LocalTasks:
        agent = self._agent
        found = (
            _task_view(runner, waits)
            for runner, waits in agent.local_tasks()
            if (request.history or runner.is_started or runner.assignment.desired <= TaskState.COMPLETE)
            and (not request.names or any(_is_named(runner.assignment, name) for name in request.names))
        )
        items = tuple(sorted(found, key=lambda one: (one.name, one.since or "")))
        return LocalTasks(node=agent.description.hostname, connected=not agent.message, items=items)

    @handles(LOCAL_LOGS)
    async def logs(self, request: LocalLogsRequest, caller: Caller) -> AsyncIterator[LocalLogLines]:
        """Yield the stored lines in time order, and with `follow` the later ones as they come."""
        agent, now = self._agent, self._supervisor.clock.now()
        logs, selector = await agent.local_logs(), _selector(agent, request.name)
        is_open = request.follow and not request.until_ns
        lines = LogFilter(
            tail=request.tail, since_ns=request.since_ns, until_ns=now if is_open else request.until_ns, grep=request.grep
        )
        async with aclosing(logs.search(LogSearch(request=0, selector=selector, lines=lines))) as results:
            async for found in results:
                yield _lines((at, found.tasks[index], stream, text) for at, index, stream, text in found.lines)
        if is_open:
            async with aclosing(_follow(agent, selector, replace(request, since_ns=max(now + 1, request.since_ns)))) as later:
                async for block in later:
                    yield block


async def _follow(agent: Agent, selector: LogSelector, request: LocalLogsRequest) -> AsyncGenerator[LocalLogLines]:
    logs, blocks = await agent.local_logs(), asyncio.Queue[LocalLogLines](1)
    readers: dict[TaskRunner, asyncio.Task[None]] = {}

    async def read(task: LogTask) -> None:
        own = LogRequest(request=0, task_id=task.id, follow=True, since_ns=request.since_ns, grep=request.grep)
        try:
            async with aclosing(logs.read(own)) as stream:
                async for block in stream:
                    await blocks.put(_lines((one.at, task, one.stream, one.line) for one in block))
        except (StackdError, OSError) as error:
            await blocks.put(_lines([(0, task, WARNING, describe_failure(error).encode())]))

    async def start_readers() -> None:
        while True:
            for runner, _ in agent.local_tasks():
                task = log_task(runner.assignment)
                if runner not in readers and runner.status.state >= TaskState.STARTING and selector.selects(task):
                    readers[runner] = asyncio.create_task(read(task))
            await asyncio.sleep(_NEW_TASKS_SECONDS)

    starting = asyncio.create_task(start_readers())
    try:
        while True:
            yield await blocks.get()
    finally:
        for one in (starting, *readers.values()):
            one.cancel()


def _selector(agent: Agent, name: str) -> LogSelector:
    """Select a service, else a stack, else the newest task with that name. Raises NotFound."""
    runners = sorted((runner for runner, _ in agent.local_tasks()), key=lambda one: -one.status.at)
    named = [one.assignment for one in runners if _is_named(one.assignment, name)]
    if not named:
        raise NotFound("agent.logs.unknown_task", f'this node has no task of "{name}"', hint="run `stackd ps --local`")
    one = min(named, key=lambda one: (one.service != name, one.stack != name))
    if name == one.stack != one.service:
        return LogSelector(stack=name)
    return LogSelector(stack=one.stack, service=one.service, task="" if name == one.service else one.id)


def _is_named(task: Assignment, name: str) -> bool:
    return name in (task.stack, task.service, task.name, _short_name(task)) or task.id.startswith(name)


def _short_name(task: Assignment | LogTask) -> str:
    return f"{task.service}.{task.slot}" if task.slot else task.service


def _task_view(runner: TaskRunner, waits: str) -> LocalTaskView:
    task, status = runner.assignment, runner.status
    return LocalTaskView(
        id=task.id,
        name=_short_name(task),
        stack=task.stack,
        service=task.service,
        desired_state=task.desired.word,
        state=status.state.word,
        since=rfc3339(status.at),
        error=status.error,
        waits=waits,
    )


def _lines(lines: Iterable[tuple[int, LogTask, str, bytes]]) -> LocalLogLines:
    views = []
    for at, task, stream, data in lines:
        one = LogLineView(
            at=rfc3339(Instant(at)),
            task=_short_name(task),
            node="",
            stream=stream,
            line=data.decode(errors="replace"),
            task_id=task.id,
        )
        views.append(replace(one, stream="stderr", line="", warning=one.line) if stream == WARNING else one)
    return LocalLogLines(items=tuple(views))
