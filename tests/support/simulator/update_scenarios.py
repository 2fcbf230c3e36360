"""Scripted scenarios in which the replicas of an update fail, or its spec changes, after it has begun (design/releases)."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from stackd.engine.admit.inputs import PauseService, SetStopped
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability, RolloutState
from stackd.spec.stack import FailureAction, UpdateOrder
from tests.support.simulator.cluster import Violation
from tests.support.simulator.scenario_driver import ScenarioDriver, with_deadline, with_image, with_start_first_drain
from tests.support.simulator.stacks import a_service


async def release_crashes_after_its_monitor_period(driver: ScenarioDriver) -> None:
    """Release a program that crashes during the update delay, and resume its update. Only one replica may be lost."""
    await driver.deploy(first := a_service(replicas=3, delay_seconds=25.0))
    old = driver.running
    await driver.start_deploy(with_image(first, "img:exits-1-after-7s"))
    await driver.until_update_is(RolloutState.PAUSED)
    await driver.cluster.submit(PauseService(name="shop_web", principal=SYSTEM, resume=True))
    await driver.until_update_is(RolloutState.PAUSED)
    if sum(task in driver.tasks for task in old) != 2:
        raise Violation("the update went on while its new replica was crashing")
    await driver.deploy(first)


async def stopped_service_starts_with_a_bad_release(driver: ScenarioDriver) -> None:
    """Start a service that got a crashing release while it was stopped. All replicas but one return to the old version."""
    await driver.deploy(first := a_service(replicas=3))
    working = driver.service.spec
    await driver.cluster.submit(SetStopped(services=("shop_web",), stopped=True, principal=SYSTEM))
    await driver.start_deploy(with_image(first, "img:exits-1-after-1s"))
    await driver.cluster.submit(SetStopped(services=("shop_web",), stopped=False, principal=SYSTEM))
    await driver.until_update_is(RolloutState.PAUSED)
    await driver.until(lambda: sum(one.spec == working for one in driver.tasks_in(TaskState.RUNNING)) == 2, "two replicas work")
    await driver.deploy(first)


async def start_first_update_fails_and_pauses(driver: ScenarioDriver) -> None:
    """Release a program that can't start, with start-first and `failure_action: pause`. No old task may stop."""
    await driver.deploy(first := a_service(replicas=2, order=UpdateOrder.START_FIRST))
    old = {task.id for task in driver.running}
    await driver.start_deploy(with_image(first, "img:fails-at-start"))
    await driver.until_update_is(RolloutState.PAUSED)
    await asyncio.sleep(30.0)
    if {task.id for task in driver.tasks_in(TaskState.RUNNING)} != old:
        raise Violation("a paused start-first update has stopped an old task")
    await driver.deploy(first)


async def task_crashes_while_its_dependency_is_updated(driver: ScenarioDriver) -> None:
    """Crash a task while its database is starting, and again later. Only the second crash may count for `max_attempts`."""
    web = a_service(max_attempts=1, healthy="db")
    await driver.deploy(a_service("db"), web)
    await driver.start_deploy(a_service("db", "img:starts-in-30s"), web)
    await asyncio.sleep(5.0)
    driver.crash(driver.running[0])
    await driver.cluster.wait_converged()
    driver.crash(second := driver.running[0])
    await driver.until(lambda: any(task.id != second.id for task in driver.running), "its only counted restart runs")
    await driver.cluster.wait_converged()


async def update_is_reverted_before_its_proof(driver: ScenarioDriver) -> None:
    """Crash a start-first task, and return to the old spec while its retry is watched. The old task never stops."""
    first = a_service(order=UpdateOrder.START_FIRST, failure_action=FailureAction.CONTINUE)
    await driver.deploy(first)
    old = driver.running
    await driver.start_deploy(with_image(first, "img:v2"))
    await driver.until(lambda: driver.running, "the new task runs")
    driver.crash(driver.running[0])
    await driver.until(lambda: any(task.failures for task in driver.running), "its retry runs")
    await driver.deploy(first)
    if driver.running != old:
        raise Violation("the old task was stopped for a version that wasn't proven")


async def update_stalls_at_its_second_replica(driver: ScenarioDriver) -> None:
    """Change an update's settings while it pulls, and then slow it down. The cause names the replica that isn't ready."""
    await driver.deploy(a_service(replicas=2))
    slow = a_service(image="img:pulls-in-10s:starts-in-60s", replicas=2)
    await driver.start_deploy(slow)
    await driver.start_deploy(with_deadline(slow, 300.0))
    await driver.until(lambda: driver.running, "the first replica is updated")
    await driver.start_deploy(with_deadline(slow, 20.0))
    await driver.until_update_is(RolloutState.PAUSED)
    if not any("shop_web.2" in one.cause for one in driver.cluster.view.rollouts.values()):
        raise Violation("the stalled update blames the wrong replica")
    await driver.deploy(slow)


async def task_is_stopped_before_its_node_hears_of_it(driver: ScenarioDriver) -> None:
    """Lose the message that assigns a task, and drain its node. The agent first sees the task when it is to be stopped."""
    wires = [node.wire for node in driver.cluster.nodes if node.wire]
    for wire in wires:
        wire.stall()
    await driver.start_deploy(a_service())
    (task,) = driver.tasks_in(TaskState.ASSIGNED)
    await driver.set_availability(task, Availability.DRAIN)
    for wire in wires:
        wire.cut()
    await driver.cluster.wait_converged()
    if not driver.node_of(task).host.states.moves[TaskState.ASSIGNED, TaskState.SHUTDOWN]:
        raise Violation("the node accepted a task that was already stopped")


async def member_is_lost_while_another_moves(driver: ScenarioDriver) -> None:
    """Crash one member while the other waits for a node to move to. That one stays beyond the deadline of its move."""
    service = with_deadline(with_start_first_drain(a_service(replicas=2)), 20.0)
    await driver.deploy(replace(service, settings=replace(service.settings, update_group="db")))
    await asyncio.sleep(10.0)
    moving, other = driver.running
    await driver.set_availability(other, Availability.PAUSE)
    await driver.set_availability(moving, Availability.DRAIN)
    await driver.until(lambda: driver.tasks_in(TaskState.PENDING), "the move has begun")
    driver.crash(other)
    await asyncio.sleep(60.0)
    if [task.id for task in driver.running] != [moving.id]:
        raise Violation("a move stopped the last member")
    await driver.set_availability(other, Availability.ACTIVE)
    await driver.cluster.wait_converged()


async def failed_service_has_given_its_port_away(driver: ScenarioDriver) -> None:
    """Fail an update that has moved a port to another service. It pauses, because the old version couldn't start."""
    first = (a_service(port=30_000, failure_action=FailureAction.ROLLBACK), a_service("worker"))
    await driver.deploy(*first)
    broken = a_service(image="img:exits-1-after-1s", failure_action=FailureAction.ROLLBACK)
    await driver.start_deploy(broken, a_service("worker"), a_service("proxy", port=30_000))
    await driver.until_update_is(RolloutState.PAUSED)
    await driver.deploy(*first)


UPDATE_SCENARIOS = (
    failed_service_has_given_its_port_away,
    member_is_lost_while_another_moves,
    task_is_stopped_before_its_node_hears_of_it,
    release_crashes_after_its_monitor_period,
    stopped_service_starts_with_a_bad_release,
    start_first_update_fails_and_pauses,
    task_crashes_while_its_dependency_is_updated,
    update_is_reverted_before_its_proof,
    update_stalls_at_its_second_replica,
)
