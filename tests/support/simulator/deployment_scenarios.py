"""Scripted deployment scenarios: waiting for a migration job, a registry or a daemon, a revert, and a manual pause."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from msgspec.structs import replace

from stackd.engine.admit.inputs import PauseService, RemoveStack, ReportNode, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability, NodeState, RolloutState
from stackd.spec.stack import Mount, MountType, OnFailure, RestartCondition, Route, ServiceMode, ServiceSpec, UpdateOrder
from tests.support.simulator.canaries import canary_waits_for_a_decision
from tests.support.simulator.cluster import Violation
from tests.support.simulator.scenario_driver import ScenarioDriver, with_task
from tests.support.simulator.stacks import a_service

MIGRATED, HANGING = "exits-0-after-2s", "starts-in-900s"


def a_release(version: int, migration: str = MIGRATED) -> tuple[ServiceSpec, ServiceSpec]:
    """Return the two services of an example application at `version`: a database migration job, and a web service that waits
    for it to complete.
    """
    job = a_service("migrate", f"db{version}:{migration}", mode=ServiceMode.REPLICATED_JOB, restart=RestartCondition.NONE)
    return job, a_service("web", f"img:v{version}", replicas=2, completed="migrate", monitor_seconds=1.0)


async def node_is_drained_while_release_waits(driver: ScenarioDriver) -> None:
    """Force a drain while a new version of a service waits for its database migration job.

    Tasks that move or fail meanwhile must be replaced with the old version. The next deployment supersedes the waiting one.
    """
    await driver.deploy(*a_release(1))
    before = driver.service.spec
    await driver.start_deploy(*a_release(2, HANGING))
    left, _ = driver.running
    await driver.cluster.submit(
        UpdateNode(id=left.node_id, availability=Availability.DRAIN, forces_drain=True, principal=SYSTEM)
    )
    await driver.until(lambda: all(task.node_id != left.node_id for task in driver.running), "the task has moved")
    driver.crash(driver.running[0])
    await asyncio.sleep(20.0)
    if len(driver.running) != 2 or driver.service.spec != before:
        raise Violation("the previous release did not keep running")
    await driver.deploy(*a_release(3))


async def failed_release_is_reverted(driver: ScenarioDriver) -> None:
    """Deploy a version whose tasks crash after its database migration job has completed. The previous version must be restored
    immediately.
    """
    await driver.deploy(*a_release(1))
    before = driver.service.spec
    await driver.start_deploy(
        *a_release(2)[:1], a_service("web", "img:exits-1-after-2s", replicas=2, completed="migrate"), reverts=True
    )
    await driver.until(lambda: len(driver.cluster.view.revisions) == 3, "the failed release is reverted")
    await driver.cluster.wait_converged()
    if driver.service.spec != before:
        raise Violation("the previous release was not restored")


async def rollout_is_paused_manually(driver: ScenarioDriver) -> None:
    """Pause a rollout manually. No further task is stopped until it is resumed, whatever happens on the nodes."""
    await driver.deploy(a_service(replicas=4, delay_seconds=2.0))
    await driver.start_deploy(a_service(image="img:v2", replicas=4, delay_seconds=2.0))
    await driver.until(lambda: driver.running, "the first slot is updated")
    await driver.cluster.submit(PauseService(name="shop_web", principal=SYSTEM))
    driver.crash(driver.running[0])
    await asyncio.sleep(30.0)
    if driver.rollout is not RolloutState.PAUSED or len(driver.tasks_in(TaskState.RUNNING)) != 4 or len(driver.running) == 4:
        raise Violation("the rollout was not paused")
    await driver.cluster.submit(PauseService(name="shop_web", principal=SYSTEM, resume=True))
    await driver.cluster.wait_converged()


async def registry_fails_for_a_while(driver: ScenarioDriver) -> None:
    """Let all pulls fail during a release, which must wait. Then let one node's fail, which a replica must leave."""

    def overload(is_overloaded: bool) -> None:
        for node in driver.cluster.nodes:
            node.host.registry_is_overloaded = is_overloaded

    await driver.deploy(a_service())
    overload(True)
    await driver.start_deploy(a_service(image="img:v2"))
    await asyncio.sleep(120.0)
    if driver.rollout is not RolloutState.UPDATING or not driver.tasks_in(TaskState.RUNNING):
        raise Violation("the release did not wait for the registry")
    overload(False)
    await driver.cluster.wait_converged()
    overload(True)
    driver.crash(driver.running[0])
    await asyncio.sleep(10.0)
    driver.other_node(driver.tasks_in(TaskState.PREPARING)[0]).host.registry_is_overloaded = False
    await driver.cluster.wait_converged()


async def daemon_hangs_during_release(driver: ScenarioDriver) -> None:
    """Stop an entry node's daemon while a new task is starting. The old task, which its proxy knows, must keep running."""

    def routed(image: str) -> ServiceSpec:
        service = a_service(image=image, order=UpdateOrder.START_FIRST)
        return replace(service, settings=replace(service.settings, routes=(Route(host="shop.test", port=80),)))

    await driver.deploy(routed("img:v1"))
    (old,) = driver.running
    entry = driver.other_node(old)
    await driver.cluster.submit(UpdateNode(id=entry.id, labels=((ENTRY_LABEL, "on"),), principal=SYSTEM))
    await driver.start_deploy(routed("img:starts-in-60s"))
    await driver.cluster.kill_agent(entry)
    await asyncio.sleep(40.0)
    await driver.cluster.submit(ReportNode(id=entry.id, state=NodeState.DOWN, host_answers=True))
    await asyncio.sleep(900.0)
    if driver.state_of(old) is not TaskState.RUNNING:
        raise Violation("the release did not wait for the daemon")
    driver.cluster.start_agent(entry)
    await driver.cluster.wait_converged()


async def node_of_migration_is_drained(driver: ScenarioDriver) -> None:
    """Drain the node on which a migration runs. It must complete there."""
    await driver.start_deploy(*a_release(1, "exits-0-after-120s"))
    await asyncio.sleep(10.0)
    (migration,) = driver.cluster.view.tasks.values()
    await driver.set_availability(migration, Availability.DRAIN)
    await driver.until(lambda: driver.state_of(migration) is TaskState.COMPLETE, "the migration has completed")


async def last_node_is_drained(driver: ScenarioDriver) -> None:
    """Drain every node. A start-first task must not hold up the last drain for a replacement that has nowhere to go."""
    await driver.deploy(a_service(order=UpdateOrder.START_FIRST))
    (task,) = driver.running
    for node in sorted(driver.cluster.nodes, key=lambda node: node.id == task.node_id):
        await driver.cluster.submit(UpdateNode(id=node.id, availability=Availability.DRAIN, principal=SYSTEM))
    await driver.until(lambda: driver.state_of(task) is TaskState.SHUTDOWN, "the task has stopped", within_seconds=20.0)
    await driver.set_availability(task, Availability.ACTIVE)


def _with_database(version: int, behaviour: str = "", order: UpdateOrder = UpdateOrder.STOP_FIRST) -> tuple[ServiceSpec, ...]:
    """Return a worker, which is called `web`, and the database before which it stops."""
    worker = a_service("web", f"img:v{version}", healthy="db", monitor_seconds=1.0)
    worker = replace(worker, settings=replace(worker.settings, stops_before=("db",)))
    return worker, a_service("db", f"db{version}:{behaviour or 'v1'}", order=order, monitor_seconds=1.0)


async def worker_stops_before_its_database(driver: ScenarioDriver) -> None:
    """Release a worker with its database in both orders, and then remove them. The worker stops first each time."""
    await driver.deploy(*_with_database(1))
    await _require_worker_first(driver, driver.start_deploy(*_with_database(2)))
    await _require_worker_first(driver, driver.start_deploy(*_with_database(3, "pulls-in-10s", UpdateOrder.START_FIRST)))
    await _require_worker_first(driver, driver.cluster.submit(RemoveStack(name="shop", principal=SYSTEM)))


async def _require_worker_first(driver: ScenarioDriver, change: Awaitable[object]) -> None:
    """Make a change that stops both services. Raises Violation if the worker outlives the database."""
    (worker,) = driver.running
    others = (task for task in driver.cluster.view.tasks.values() if task.service_id != worker.service_id)
    (database,) = (task for task in others if _is_running(driver, task))
    await change
    await driver.until(lambda: not _is_running(driver, database), "the database has stopped")
    if _is_running(driver, worker):
        raise Violation("the database was stopped under its worker")
    await driver.cluster.wait_converged()


async def database_fails_after_its_worker_has_stopped(driver: ScenarioDriver) -> None:
    """Release a database that crashes. The worker that has stopped for it must be allowed to start again."""

    def is_suspended() -> bool:
        return any(task.is_suspended and task.desired is TaskState.READY for task in driver.tasks)

    await driver.deploy(*_with_database(1))
    await driver.start_deploy(*_with_database(2, "exits-1-after-0s"))
    await driver.until(is_suspended, "the worker is suspended")
    await driver.until(lambda: not is_suspended(), "the worker may start again")
    await driver.deploy(*_with_database(3))


async def database_fails_more_often_than_history_holds(driver: ScenarioDriver) -> None:
    """Let a database's new version write and crash until the task history is trimmed. The old task keeps its record, which
    has the baseline of the write check.
    """

    def database(image: str) -> ServiceSpec:
        service = a_service(image=image)
        volume = Mount(type=MountType.VOLUME, target="/var/lib/postgresql/data", source="shop_data")
        service = with_task(service, container=replace(service.task.container, mounts=(volume,)))
        return replace(service, settings=replace(service.settings, on_failure=OnFailure.REVERT_UNLESS_DATA))

    await driver.deploy(database("db:v1"))
    (old,) = driver.running
    await driver.start_deploy(database("db:exits-1-after-2s"))
    await driver.until(lambda: driver.tasks_in(TaskState.FAILED), "the new version has crashed")
    (first_failure,) = driver.tasks_in(TaskState.FAILED)
    await driver.until(lambda: first_failure.id not in driver.cluster.view.tasks, "the history is trimmed")
    if driver.cluster.view.status_of(old.id).baseline is None:
        raise Violation("the history lost the baseline of the write check")
    await driver.deploy(database("db:v3"))


def _is_running(driver: ScenarioDriver, task: Task) -> bool:
    container = driver.node_of(task).host.containers.get(task.id)
    return container is not None and container.running


DEPLOYMENT_SCENARIOS = (
    worker_stops_before_its_database,
    database_fails_after_its_worker_has_stopped,
    database_fails_more_often_than_history_holds,
    last_node_is_drained,
    registry_fails_for_a_while,
    daemon_hangs_during_release,
    node_of_migration_is_drained,
    node_is_drained_while_release_waits,
    failed_release_is_reverted,
    rollout_is_paused_manually,
    canary_waits_for_a_decision,
)
