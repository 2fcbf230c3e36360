"""A task runner on a fake host, in virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from stackd.agent.executor.base import TaskContext
from stackd.agent.tasks.next_action import Surroundings, missing_inputs
from stackd.agent.tasks.operations import TaskHooks
from stackd.agent.tasks.progress import TaskProgress
from stackd.agent.tasks.runner import TaskRunner
from stackd.agent.tasks.state_store import StoredTask
from stackd.base.ids import BlobDigest
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.spec.stack import TaskSpec
from tests.support.builders.agent import a_host, a_spec, a_status, an_assignment, desiring, until
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.host import FakeHost
from tests.support.simulator.loop import VirtualClock, run


class RunnerHarness:
    """A task runner with its dependencies. `reports` holds the statuses that it has reported."""

    def __init__(self, host: FakeHost, spec: TaskSpec, state: TaskState, desired: TaskState) -> None:
        self.host = host
        self.reports: list[TaskStatus] = []
        self.contents: dict[BlobDigest, bytes] = {}
        self.assignment = an_assignment(spec=spec, desired=desired)
        clock = VirtualClock()
        stored = StoredTask(assignment=self.assignment, spec=spec, status=a_status(state=state))
        context = TaskContext(assignment=self.assignment, spec=spec, files=self.contents)
        controller = FakeExecutor(host, clock).controller(context)
        task = TaskProgress(stored, host.states, self._on_status, clock)
        node = Surroundings(missing_inputs=lambda: missing_inputs(spec, context))
        self.runner = TaskRunner(task, controller, context, node, TaskHooks())

    def _on_status(self, status: TaskStatus) -> None:
        kept = {task.assignment.id: task.status for task in self.host.states.load()}
        if self.host.states.full and is_terminal(status.state):
            assert status.id not in kept or kept[status.id].state >= TaskState.STARTING, "the next worker would start it"
        else:
            assert kept[status.id].state >= status.state, "a status was reported before it was saved"
        self.reports.append(status)

    @property
    def state(self) -> TaskState:
        return self.runner.status.state

    def states(self) -> list[TaskState]:
        return [status.state for n, status in enumerate(self.reports) if n == 0 or self.reports[n - 1].state != status.state]

    async def reach(self, state: TaskState) -> None:
        await until(lambda: self.state == state)

    def set_desired(self, desired: TaskState) -> None:
        self.runner.assign(desiring(self.assignment, desired))


@asynccontextmanager
async def working(
    host: FakeHost,
    image: str = "img:v1",
    *,
    secrets: tuple[bytes, ...] = (),
    spec: TaskSpec | None = None,
    state: TaskState = TaskState.ASSIGNED,
    desired: TaskState = TaskState.RUNNING,
) -> AsyncIterator[RunnerHarness]:
    bench = RunnerHarness(host, spec or a_spec(image, secrets=secrets), state, desired)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(bench.runner.run())
        yield bench
        running.cancel()


def scenario(main: Callable[[FakeHost], Awaitable[None]]) -> None:
    async def whole() -> None:
        await main(a_host())

    run(whole())
