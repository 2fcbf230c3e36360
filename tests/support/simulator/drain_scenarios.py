"""Scripted scenarios that drain the node of a service and of the one that it depends on (design/releases)."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.spec.stack import Placement, UpdateOrder
from tests.support.simulator.cluster import Violation
from tests.support.simulator.scenario_driver import ScenarioDriver, with_task
from tests.support.simulator.stacks import a_service

IN_ZONE_A = Placement(constraints=("engine.labels.zone == a",))
ON_FIRST_HOST = Placement(constraints=("engine.labels.host == 0",))

REPORT_SECONDS = 30.0
"""Time within which a node reports its new labels."""


def _set_zones(driver: ScenarioDriver, *zones: str) -> None:
    for number, (node, zone) in enumerate(zip(driver.cluster.nodes, zones, strict=True)):
        labels = (("host", str(number)), ("zone", zone))
        node.host.description = replace(node.host.description, engine_labels=labels)


async def _deploy_on_first_host(driver: ScenarioDriver, image: str) -> None:
    """Run `web` and its database on the first of two hosts. Afterwards `web` could also run on the second."""
    _set_zones(driver, "a", "b")
    web = a_service(image=image, order=UpdateOrder.START_FIRST, healthy="db")
    await driver.deploy(with_task(web, placement=IN_ZONE_A), with_task(a_service("db"), placement=ON_FIRST_HOST))
    _set_zones(driver, "a", "a")
    await asyncio.sleep(REPORT_SECONDS)


async def dependent_moves_before_its_database_stops(driver: ScenarioDriver) -> None:
    """Drain the node of a database that can't move. It stays until `web` runs on the other node."""
    await _deploy_on_first_host(driver, "img:pulls-in-10s")
    (old,) = driver.running
    host = driver.node_of(old).host
    await driver.set_availability(old, Availability.DRAIN)
    await driver.until(lambda: driver.tasks_in(TaskState.PREPARING), "the replacement task is being prepared")
    database = driver.cluster.view.service_named("shop_db")
    (task,) = driver.cluster.view.tasks_of_service(database.id)
    if task.desired is not TaskState.RUNNING or task.id not in host.containers:
        raise Violation("the database was stopped before its dependent had moved")
    await driver.until(lambda: driver.state_of(task) is TaskState.SHUTDOWN, "the database has stopped")
    await driver.set_availability(old, Availability.ACTIVE)
    await driver.cluster.wait_converged()


async def dependent_cannot_start_without_its_database(driver: ScenarioDriver) -> None:
    """Drain the node of `web` while its database has no node. The drain ends although no replacement stays up."""
    await _deploy_on_first_host(driver, "img:starts-in-90s")
    (old,) = driver.running
    host = driver.node_of(old).host
    host.description = replace(host.description, engine_labels=(("zone", "a"),))
    database = driver.cluster.view.service_named("shop_db")
    (task,) = driver.cluster.view.tasks_of_service(database.id)
    await driver.until(lambda: driver.state_of(task) is TaskState.SHUTDOWN, "the database has lost its node")
    await driver.set_availability(old, Availability.DRAIN)
    await driver.until(lambda: driver.state_of(old) is TaskState.SHUTDOWN, "the drain has ended", within_seconds=80.0)
    _set_zones(driver, "a", "a")
    await driver.set_availability(old, Availability.ACTIVE)
    await driver.cluster.wait_converged()


async def drain_is_called_off_during_a_move(driver: ScenarioDriver) -> None:
    """Make a drained node active while the replacement pulls its image. The old task serves until that one runs."""
    await driver.deploy(a_service(image="img:pulls-in-10s", order=UpdateOrder.START_FIRST))
    (old,) = driver.running
    await driver.set_availability(old, Availability.DRAIN)
    await driver.until(lambda: driver.tasks_in(TaskState.PREPARING), "the replacement task is being prepared")
    await driver.set_availability(old, Availability.ACTIVE)
    await asyncio.sleep(1.0)
    if old not in driver.running:
        raise Violation("the old task was stopped before its replacement ran")
    await driver.cluster.wait_converged()


DRAIN_SCENARIOS = (
    dependent_moves_before_its_database_stops,
    dependent_cannot_start_without_its_database,
    drain_is_called_off_during_a_move,
)
