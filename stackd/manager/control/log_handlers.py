"""Handler that streams the logs of a service or task."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing

from stackd.api.control import service
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import LogLineView
from stackd.engine.state.model import Task
from stackd.engine.state.store import View
from stackd.manager.control.follow_logs import follow_logs
from stackd.manager.control.logs import merge_logs
from stackd.manager.core.lookup import known_service, service_not_found
from stackd.manager.core.writer import Writer
from stackd.manager.dispatcher.session import SessionLookup

TASK_POLL_SECONDS = 0.2
"""Minimum interval between checks for new tasks while following a service's logs."""


class LogHandlers:
    """RPC handler for logs."""

    def __init__(self, writer: Writer, session_of: SessionLookup) -> None:
        self._writer = writer
        self._session_of = session_of

    @property
    def _view(self) -> View:
        return self._writer.view

    @handles(service.LOGS)
    async def logs(self, request: service.LogsRequest, caller: Caller) -> AsyncIterator[LogLineView | tuple[LogLineView, ...]]:
        tasks = self._tasks_for_logs(request.name)
        if request.follow:
            blocks = follow_logs(
                self._view, self._session_of, lambda: self._tasks_for_logs(request.name), self._wait_for_change, request
            )
        else:
            blocks = merge_logs(self._view, self._session_of, [task for task in tasks if task.node_id], request)
        async with aclosing(blocks):
            async for block in blocks:
                if request.blocks:
                    yield tuple(block)
                    continue
                for line in block:
                    yield line

    async def _wait_for_change(self) -> None:
        """Wait until the cluster state changes, but at least TASK_POLL_SECONDS, so that a busy cluster does not cause constant
        checks for new tasks.
        """
        index = self._writer.applied.index
        await asyncio.sleep(TASK_POLL_SECONDS)
        await self._writer.applied.wait_past(index)

    def _tasks_for_logs(self, name: str) -> tuple[Task, ...]:
        """Return the tasks of the service `name`, or the single task whose ID starts with `name`.

        Tasks on removed nodes are omitted, because their logs left with the node.
        """
        view = self._view
        if (service := known_service(self._view, name)) is not None:
            return tuple(task for task in view.tasks_of_service(service.id) if not task.node_id or task.node_id in view.nodes)
        matches = [task for task in self._view.tasks.values() if task.id.startswith(name)] if len(name) >= 4 else []
        if len(matches) != 1:
            raise service_not_found(view, name)
        return (matches[0],)
