"""Simulated releases with canaries: good and bad versions of one service are deployed under requests and faults.

The check doesn't rely on the engine's records of the canary: a bad image must never run as a regular task.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter

import msgspec

from stackd.base.time import seconds
from stackd.engine.admit.inputs import PauseService
from stackd.engine.state.model import Event, Task
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, NodeState, RolloutState
from stackd.engine.state.values.canary import CanaryPhase
from stackd.engine.state.view import View
from stackd.ingress.traffic import TrafficReport
from stackd.spec.stack import FailureAction, ServiceSpec, UpdateOrder
from stackd.spec.stack.canary import CanarySettings
from tests.support.simulator.cluster import SimulatedCluster, Violation
from tests.support.simulator.faults import FaultInjector
from tests.support.simulator.scenario_driver import ScenarioDriver
from tests.support.simulator.stacks import a_service

ANSWERS_500 = "img:answers-500"
BAD_IMAGES = (ANSWERS_500, ANSWERS_500, "img:missing", "img:fails-at-start")

RELEASES = 8
FAULTS = 12
SPAN_SECONDS = 120.0


def with_canary(service: ServiceSpec, *, tasks: int = 1, time_seconds: float = 8.0, waits: bool = False) -> ServiceSpec:
    canary = CanarySettings(tasks=tasks, time_ns=seconds(time_seconds), waits=waits)
    return msgspec.structs.replace(service, settings=msgspec.structs.replace(service.settings, canary=canary))


class CanaryHistory:
    """One simulation run that deploys good and bad releases with canaries. `events` counts the cluster's events by kind."""

    def __init__(self, seed: int) -> None:
        self.events: Counter[str] = Counter()
        self._rng = random.Random(f"{seed}/canaries")
        self._cluster = SimulatedCluster(seed, nodes=3, managers=3)
        self._cluster.checker.observers.append(self._observe)
        self._excused: set[str] = set()
        """The specs whose canary was skipped or not judged, because faults had left no old task running."""
        self._findings: list[str] = []

    async def run(self) -> None:
        """Deploy the releases while faults are injected, then deploy a good release without faults. Raises Violation if a check
        fails.
        """
        cluster, driver = self._cluster, ScenarioDriver(self._cluster)
        async with cluster.running(), asyncio.TaskGroup() as group:
            await driver.deploy(self._release("img:first"))
            injector, requests = FaultInjector(cluster), group.create_task(self._send_requests())
            faults = group.create_task(injector.inject_many(FAULTS, SPAN_SECONDS))
            for number in range(RELEASES):
                await driver.start_deploy(self._release(self._rng.choice((*BAD_IMAGES, f"img:v{number}", f"img:v{number}"))))
                await asyncio.sleep(self._rng.uniform(0, 2 * SPAN_SECONDS / RELEASES))
            injector.heal()
            await faults
            await driver.deploy(self._release("img:last"))
            requests.cancel()
        if self._findings:
            raise Violation(f"seed {cluster.seed}: {self._findings[0]}")

    def _release(self, image: str) -> ServiceSpec:
        action, order = self._rng.choice((FailureAction.ROLLBACK, FailureAction.PAUSE)), self._rng.choice(list(UpdateOrder))
        service = a_service(image=image, replicas=self._rng.randint(3, 4), failure_action=action, order=order)
        return with_canary(service, tasks=self._rng.randint(1, 2))

    async def _send_requests(self) -> None:
        """Report ten responses per second for each running task to every manager that is up, as an ingress proxy would."""
        while True:
            await asyncio.sleep(1.0)
            for writer in (manager.writer for manager in self._cluster.managers if manager.is_running):
                view = writer.view
                serving = [task for task in view.tasks.values() if _serves(view, task)]
                counts = tuple(
                    (task.id, (0, 0, 0, 10) if _image(view, task) == ANSWERS_500 else (10, 0, 0, 0)) for task in serving
                )
                writer.ingress_activity.record(TrafficReport(compared=counts), (), view)

    def _observe(self, _past: View, view: View, changes: Changes) -> None:
        for event in (row for row in changes.puts if isinstance(row, Event)):
            self.events[event.kind] += 1
            if event.kind in ("canary.skipped", "canary.unjudged") and (service := view.service_named(event.subject)):
                self._excused.add(service.spec)
        for task in (row for row in changes.puts if isinstance(row, Task)):
            if not task.is_canary and task.spec not in self._excused and _image(view, task) in BAD_IMAGES:
                self._findings.append(f"the release {_image(view, task)} got past its canary in slot {task.slot}")


def _serves(view: View, task: Task) -> bool:
    node = view.node_statuses.get(task.node_id)
    is_running = task.desired is TaskState.RUNNING and view.status_of(task.id).state is TaskState.RUNNING
    return is_running and node is not None and node.state is not NodeState.DOWN


def _image(view: View, task: Task) -> str:
    row = view.specs.get(task.spec)
    return row.spec.container.image if row is not None else ""


async def canary_waits_for_a_decision(driver: ScenarioDriver) -> None:
    """Deploy a version whose canary waits for a user to continue the update. An old task that crashes meanwhile must be
    restarted with the old version.
    """
    await driver.deploy(a_service(replicas=2))
    await driver.start_deploy(with_canary(a_service(image="img:v2", replicas=2), waits=True))
    driver.crash(driver.tasks_in(TaskState.RUNNING)[-1])
    await asyncio.sleep(60.0)
    rollout = driver.cluster.view.rollouts.get(driver.service.id)
    is_waiting = rollout is not None and rollout.canary is not None and rollout.canary.phase is CanaryPhase.WAITING
    if not is_waiting or len(driver.running) != 1 or len(driver.tasks_in(TaskState.RUNNING)) != 3:
        raise Violation("the canary did not wait beside the old tasks")
    await driver.cluster.submit(PauseService(name="shop_web", principal=SYSTEM, resume=True))
    await driver.until_update_is(RolloutState.COMPLETED)
    await driver.cluster.wait_converged()
