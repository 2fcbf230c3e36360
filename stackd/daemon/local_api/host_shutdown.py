"""Handler of `Node.StopTasks`, which the init system calls before the host shuts down."""

from __future__ import annotations

from collections.abc import AsyncIterator

from stackd.api.node import STOP_TASKS, StopTasksProgress
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.daemon.roles.supervisor import Supervisor


class HostShutdownHandlers:
    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor

    @handles(STOP_TASKS)
    async def stop_tasks(self, request: Empty, caller: Caller) -> AsyncIterator[StopTasksProgress]:
        """Stop this node's tasks for a host shutdown.

        Yield two messages: first the running tasks, then those that didn't stop in time.
        """
        agent = self._supervisor.runtime.agent
        if agent is not None:
            yield StopTasksProgress(running=await agent.running_tasks())
        yield StopTasksProgress(running=await agent.stop_for_host() if agent is not None else (), done=True)
