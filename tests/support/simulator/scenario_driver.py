"""Actions and queries for scripted scenarios, which operate on the service `web` of the stack `shop`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from stackd.base.time import seconds
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.model import Service, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability, RolloutState
from stackd.spec.stack import ServiceSpec
from tests.support.simulator.cluster import SimulatedCluster, Violation
from tests.support.simulator.node import SimulatedNode
from tests.support.simulator.stacks import a_stack

POLL_INTERVAL_SECONDS = 0.1
"""Interval at which a scenario polls a condition."""


class ScenarioDriver:
    """Performs user actions and host failures on a simulated cluster for a scripted test scenario, and queries the result. Task
    lists contain the tasks of the service `shop_web`, ordered by slot.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster

    # User actions.

    async def deploy(self, *services: ServiceSpec) -> None:
        """Deploy the stack and wait until the cluster converges."""
        await self.start_deploy(*services)
        await self.cluster.wait_converged()

    async def start_deploy(self, *services: ServiceSpec, reverts: bool = False) -> None:
        """Deploy the stack without waiting. With `reverts`, a failed deployment is reverted automatically."""
        await self.cluster.deploy(a_stack("shop", *services), reverts=reverts)

    async def set_availability(self, task: Task, availability: Availability) -> None:
        """Set the availability of the task's node."""
        await self.cluster.submit(UpdateNode(id=task.node_id, availability=availability, principal=SYSTEM))

    # Host events.

    def crash(self, task: Task) -> None:
        """Make the task's process exit with status 1."""
        host = self.node_of(task).host
        host.end(host.containers[task.id], 1)

    def node_of(self, task: Task) -> SimulatedNode:
        return next(node for node in self.cluster.nodes if node.id == task.node_id)

    def other_node(self, task: Task) -> SimulatedNode:
        """Return a node other than the task's node."""
        return next(node for node in self.cluster.nodes if node.id != task.node_id)

    # Queries of the store.

    @property
    def service(self) -> Service:
        found = self.cluster.view.service_named("shop_web")
        if found is None:
            raise Violation("service shop_web does not exist")
        return found

    @property
    def tasks(self) -> list[Task]:
        found = self.cluster.view.tasks_of_service(self.service.id)
        return sorted(found, key=lambda task: (task.slot, task.node_id, task.version, task.id))

    def state_of(self, task: Task) -> TaskState:
        return self.cluster.view.status_of(task.id).state

    def tasks_in(self, state: TaskState) -> list[Task]:
        """Return the tasks whose observed state is `state`."""
        return [task for task in self.tasks if self.state_of(task) is state]

    @property
    def running(self) -> list[Task]:
        """Return the tasks of the current spec whose observed and desired states are both RUNNING."""
        spec = self.service.spec
        return [task for task in self.tasks_in(TaskState.RUNNING) if task.spec == spec and task.desired is TaskState.RUNNING]

    @property
    def rollout(self) -> RolloutState | None:
        found = self.cluster.view.rollouts.get(self.service.id)
        return found.state if found else None

    async def until(self, predicate: Callable[[], object], what: str, within_seconds: float = 300.0) -> None:
        """Wait until `predicate` is true. Raises Violation on timeout."""
        try:
            async with asyncio.timeout(within_seconds):
                while not predicate():
                    await asyncio.sleep(POLL_INTERVAL_SECONDS)
        except TimeoutError:
            raise Violation(f"timed out waiting until {what}") from None

    async def until_update_is(self, state: RolloutState) -> None:
        await self.until(lambda: self.rollout is state, f"the update is {state}")


# Helpers that change one setting of a service.


def with_image(service: ServiceSpec, image: str) -> ServiceSpec:
    return with_task(service, container=msgspec.structs.replace(service.task.container, image=image))


def with_task(service: ServiceSpec, **fields: object) -> ServiceSpec:
    return msgspec.structs.replace(service, task=msgspec.structs.replace(service.task, **fields))


def with_deadline(service: ServiceSpec, progress_seconds: float) -> ServiceSpec:
    """Return the service with an update progress deadline of `progress_seconds`."""
    update = msgspec.structs.replace(service.settings.update, progress_deadline_ns=seconds(progress_seconds))
    return msgspec.structs.replace(service, settings=msgspec.structs.replace(service.settings, update=update))


def with_start_first_drain(service: ServiceSpec) -> ServiceSpec:
    """Return the service with start-first draining: a task leaves a drained node only once its replacement runs."""
    return msgspec.structs.replace(service, settings=msgspec.structs.replace(service.settings, drain_start_first=True))
