"""Scripted scenarios for corner cases that random simulation runs rarely reach.

These cases need a day of virtual time, thousands of records or several coincidences. Scenarios use the same invariant checks
and coverage table as random runs. A scenario only has to reach its case, and the cluster must converge afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from stackd.base.time import HOUR
from stackd.engine.admit.inputs import (
    ForceUpdate,
    PauseService,
    ReleaseVolume,
    RemoveNode,
    RemoveStack,
    ScaleService,
    StageContent,
)
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability, Owner, RolloutState
from stackd.manager.deploy.staging import prepare
from stackd.spec.stack import FailureAction, Healthcheck, Mount, MountType, Placement, RestartCondition, UpdateOrder, WhenLost
from tests.support.simulator.cluster import Violation
from tests.support.simulator.deployment_scenarios import DEPLOYMENT_SCENARIOS
from tests.support.simulator.drain_scenarios import DRAIN_SCENARIOS, IN_ZONE_A
from tests.support.simulator.fencing import STOP_GRACE_SECONDS
from tests.support.simulator.scenario_driver import ScenarioDriver, with_deadline, with_image, with_start_first_drain, with_task
from tests.support.simulator.stacks import a_service, a_stack
from tests.support.simulator.update_scenarios import UPDATE_SCENARIOS

Scenario = Callable[[ScenarioDriver], Awaitable[None]]

NODES = 2
"""Number of nodes in a scenario's cluster."""

SEED = 1

GRAIN = 0.25
"""Timer granularity of the simulated event loop, in seconds. It makes nearly simultaneous events coincide, so that the
orchestrator handles them as one batch.
"""

DAY_SECONDS = 86_400.0

RESCHEDULE_SECONDS = 30.0
"""Maximum time from a Docker Engine failure until the node's tasks run on another node."""

LEASE_SECONDS = 15.0
"""Time for which a simulated node without contact with a manager may keep running tasks that must never run on two nodes at
once.
"""

UNSATISFIABLE = Placement(constraints=("node.labels.disk == tape",))

MANY_SPECS = 2_100
"""Number of service specs that is large enough to exceed the limit on records changed by one Raft log entry."""


async def drain_replacement_fails_permanently(driver: ScenarioDriver) -> None:
    """Drain a node while the replacement task fails permanently. The old task stays until the progress deadline."""
    await driver.deploy(with_start_first_drain(with_deadline(a_service(max_attempts=1, restart_seconds=0.0), 60.0)))
    (old,) = driver.running
    driver.other_node(old).host.registry_up = False
    await driver.set_availability(old, Availability.DRAIN)
    await driver.until(lambda: driver.tasks_in(TaskState.REJECTED), "the replacement task is rejected")
    driver.other_node(old).host.registry_up = True
    await driver.cluster.wait_converged()


async def task_crashes_during_drain(driver: ScenarioDriver) -> None:
    """Crash a task on a draining node while it waits for its replacement to start elsewhere. That replacement, which is still
    pulling its image, must take over.
    """
    await driver.deploy(with_start_first_drain(a_service(image="img:pulls-in-10s")))
    (old,) = driver.running
    await driver.set_availability(old, Availability.DRAIN)
    await driver.until(lambda: driver.tasks_in(TaskState.PREPARING), "the replacement task is being prepared")
    driver.crash(old)
    await driver.cluster.wait_converged()


async def drain_replacement_crashes_on_probation(driver: ScenarioDriver) -> None:
    """Crash the replacement of a task on a draining node right after its start. The old task stays until the next replacement
    has run for long enough.
    """
    await driver.deploy(with_start_first_drain(a_service(monitor_seconds=5.0)))
    (old,) = driver.running
    await driver.set_availability(old, Availability.DRAIN)
    await driver.until(lambda: len(driver.running) == 2, "the replacement task runs beside the old one")
    driver.crash(next(task for task in driver.running if task.id != old.id))
    await driver.until(lambda: driver.tasks_in(TaskState.FAILED), "the replacement task has failed")
    if old not in driver.running:
        raise Violation("the old task was stopped for a replacement that did not stay up")
    await driver.cluster.wait_converged()


async def nodes_are_down_for_a_day(driver: ScenarioDriver) -> None:
    """Keep the nodes down for a day. Their tasks must be marked as orphaned, but only once another replica runs."""
    await driver.deploy(a_service(everywhere=True))
    for node in driver.cluster.nodes:
        await driver.cluster.kill_agent(node)
    await asyncio.sleep(DAY_SECONDS + 600.0)
    if driver.tasks_in(TaskState.ORPHANED):
        raise Violation("the only tasks that may still serve were marked as orphaned")
    first, *others = driver.cluster.nodes
    driver.cluster.start_agent(first)
    await driver.until(lambda: driver.tasks_in(TaskState.ORPHANED), "the tasks of the lost nodes are marked as orphaned")
    for node in others:
        driver.cluster.start_agent(node)
    await driver.cluster.wait_converged()


async def task_crashes_on_paused_node(driver: ScenarioDriver) -> None:
    """Crash a global task on a paused node. The task is not replaced until the node is active again."""
    await driver.deploy(a_service(everywhere=True))
    lost, _ = driver.running
    await driver.set_availability(lost, Availability.PAUSE)
    driver.crash(lost)
    await driver.until(lambda: driver.tasks_in(TaskState.FAILED), "the task has failed")
    await driver.set_availability(lost, Availability.ACTIVE)
    await driver.cluster.wait_converged()


async def update_fails_without_previous_spec(driver: ScenarioDriver) -> None:
    """Fail an update that has no previous spec to roll back to.

    A rollback clears the previous spec. A node that was paused during the rollback still runs the failed spec. Replacing that
    task later counts as a new update, and this update fails.
    """
    first = a_service(everywhere=True, failure_action=FailureAction.ROLLBACK, monitor_seconds=30.0, parallelism=0)
    await driver.deploy(first)
    await driver.start_deploy(with_image(first, "img:v2"))
    await driver.until(lambda: len(driver.running) == NODES, "the second spec is running")
    left, changed = driver.running
    await driver.set_availability(left, Availability.PAUSE)
    driver.crash(changed)
    await driver.until_update_is(RolloutState.ROLLBACK_COMPLETED)
    await driver.set_availability(left, Availability.ACTIVE)
    await driver.until_update_is(RolloutState.UPDATING)
    await driver.until(lambda: len(driver.running) == NODES, "the first spec is running again")
    driver.crash(next(task for task in driver.running if task.node_id == left.node_id))
    await driver.until_update_is(RolloutState.PAUSED)
    await driver.cluster.submit(ForceUpdate(name="shop_web", principal=SYSTEM))
    await driver.cluster.wait_converged()


async def update_stalls(driver: ScenarioDriver) -> None:
    """Stall an update with unschedulable tasks until its progress deadline fails it, then redeploy the old spec."""
    first = with_deadline(a_service(), 20.0)
    await driver.deploy(first)
    await driver.start_deploy(with_task(with_image(first, "img:v2"), placement=UNSATISFIABLE))
    await driver.until_update_is(RolloutState.PAUSED)
    await driver.deploy(first)


async def update_waits_for_missing_volume(driver: ScenarioDriver) -> None:
    """Add a volume whose data can't be restored. The update outlasts its deadline, until the user chooses an empty start."""
    await driver.deploy(service := with_deadline(a_service(), 20.0))
    volume = Mount(type=MountType.VOLUME, target="/data", source="shop_data")
    service = with_task(service, container=msgspec.structs.replace(service.task.container, mounts=(volume,)))
    settings = msgspec.structs.replace(service.settings, restores_missing=True)
    await driver.start_deploy(msgspec.structs.replace(service, settings=settings))
    await asyncio.sleep(120.0)
    if driver.running or driver.rollout is not RolloutState.UPDATING:
        raise Violation("the update did not wait for the volume's data")
    await driver.cluster.submit(ReleaseVolume(name="shop_data", principal=SYSTEM))
    await driver.cluster.wait_converged()


async def update_stalls_during_drain(driver: ScenarioDriver) -> None:
    """Drain a node while a rolling update is stalled by a slow image pull. The update's status message must not claim to be
    waiting for a task that is already running.
    """
    slow = with_start_first_drain(
        with_deadline(a_service(image="img:pulls-in-60s", replicas=3, failure_action=FailureAction.CONTINUE), 20.0)
    )
    await driver.deploy(with_image(slow, "img:v1"))
    await driver.start_deploy(slow)
    await driver.until(lambda: driver.running, "the first slot is updated")
    await driver.set_availability(driver.running[0], Availability.DRAIN)
    await driver.cluster.wait_converged()


async def update_fails_in_every_slot(driver: ScenarioDriver) -> None:
    """Fail an update in every slot. Each new task is retried once, the old tasks stay, and the update continues."""
    first = a_service(replicas=6, failure_action=FailureAction.CONTINUE, max_attempts=1)
    await driver.deploy(first)
    await driver.start_deploy(with_image(first, "img:missing:pulls-in-2s"))
    await driver.until_update_is(RolloutState.COMPLETED)
    await driver.deploy(with_image(first, "img:v2"))


async def update_is_retried_beside_unproven_task(driver: ScenarioDriver) -> None:
    """Fail an update while the old task is still in its monitor period. The replica's turn comes while its retry waits for the
    restart delay.
    """
    first = a_service(failure_action=FailureAction.CONTINUE, monitor_seconds=60.0, restart_seconds=10.0)
    await driver.start_deploy(first)
    await driver.until(lambda: driver.running, "the first task is running")
    await driver.start_deploy(with_image(first, "img:missing:pulls-in-2s"))
    await driver.until(lambda: any(task.gate for task in driver.tasks), "the retry waits for its restart delay")
    await asyncio.sleep(5.0)
    await driver.deploy(with_image(first, "img:v2"))


async def update_pauses_with_prepared_tasks(driver: ScenarioDriver) -> None:
    """Make a rolling update fail and pause while replacement tasks for later slots have been created in advance but not
    started. They must be removed where the old task still exists.
    """
    first = a_service(replicas=4)
    await driver.deploy(first)
    await driver.start_deploy(with_image(first, "img:exits-1-after-2s"))
    await driver.until_update_is(RolloutState.PAUSED)
    await driver.deploy(with_image(first, "img:v2"))


async def update_is_superseded_while_starting(driver: ScenarioDriver) -> None:
    """Deploy a third version while a start-first update's new task is still starting. That task must be removed, and the
    original task must keep running until it is replaced.
    """
    first = a_service(order=UpdateOrder.START_FIRST)
    await driver.deploy(first)
    await driver.start_deploy(with_image(first, "img:starts-in-30s"))
    await driver.until(lambda: driver.tasks_in(TaskState.STARTING), "the task of the second spec is starting")
    await driver.deploy(with_image(first, "img:v3"))


async def update_is_reverted_before_first_task_runs(driver: ScenarioDriver) -> None:
    """Revert a start-first update while both a moved task and its replacement are still starting. The moved task must
    be kept instead of the replacement.
    """
    first = a_service(image="img:starts-in-60s", order=UpdateOrder.START_FIRST)
    first = msgspec.structs.replace(first, settings=msgspec.structs.replace(first.settings, drain_stop_first=True))
    await driver.deploy(first)
    await driver.set_availability(driver.running[0], Availability.DRAIN)
    await driver.until(lambda: driver.tasks_in(TaskState.STARTING), "the task of the first spec is starting")
    await driver.start_deploy(with_image(first, "img:starts-in-5s"))
    await driver.until(lambda: len(driver.tasks_in(TaskState.STARTING)) > 1, "the tasks of both specs are starting")
    await driver.deploy(first)


async def old_task_is_lost_during_probation(driver: ScenarioDriver) -> None:
    """Lose the node of the old task while its start-first replacement runs elsewhere. The replacement must take over."""
    first = a_service(order=UpdateOrder.START_FIRST, monitor_seconds=90.0)
    await driver.deploy(first)
    (old,) = driver.running
    await driver.set_availability(old, Availability.PAUSE)
    await driver.start_deploy(with_image(first, "img:v2"))
    await driver.until(lambda: driver.running, "the replacement task runs")
    (new,) = driver.running
    await driver.cluster.kill_agent(driver.node_of(old))
    await driver.until_update_is(RolloutState.COMPLETED)
    if [task.id for task in driver.running] != [new.id]:
        raise Violation("the running replacement was given up for the lost task's version")
    driver.cluster.start_agent(driver.node_of(old))
    await driver.cluster.wait_converged()


async def failed_update_is_resumed_without_restarts(driver: ScenarioDriver) -> None:
    """Resume an update whose failed task may not be restarted. It must retry that replica, and leave the other alone."""
    first = a_service(replicas=2, restart=RestartCondition.NONE, delay_seconds=5.0)
    await driver.deploy(first)
    await driver.start_deploy(with_image(first, "img:exits-1-after-1s"))
    await driver.until_update_is(RolloutState.PAUSED)
    await driver.cluster.submit(PauseService(name="shop_web", principal=SYSTEM, resume=True))
    await driver.until(lambda: len(driver.tasks_in(TaskState.FAILED)) == 2, "the update has failed again")
    if not driver.tasks_in(TaskState.RUNNING):
        raise Violation("resuming the update has stopped the last working replica")
    await driver.deploy(with_image(first, "img:v2"))


async def update_order_changes(driver: ScenarioDriver) -> None:
    """Simulate a user switching a running update from stop-first to start-first.

    The replacement task that was created in advance relies on resources that the old task has reserved, so it must be created
    again.
    """
    first = a_service(image="img:pulls-in-10s")
    await driver.deploy(with_image(first, "img:v1"))
    await driver.start_deploy(first)
    await driver.until(lambda: driver.tasks_in(TaskState.PREPARING), "the replacement task is being prepared")
    await driver.deploy(a_service(image="img:pulls-in-10s", order=UpdateOrder.START_FIRST))


async def updated_task_completes(driver: ScenarioDriver) -> None:
    """Update to an image that exits with status 0. A completed task that needs no restart is not an update failure."""
    first = a_service(restart=RestartCondition.ON_FAILURE)
    await driver.deploy(first)
    await driver.start_deploy(with_image(first, "img:exits-0-after-2s"))
    await driver.until_update_is(RolloutState.COMPLETED)
    await driver.deploy(first)


async def node_stops_matching_placement(driver: ScenarioDriver) -> None:
    """Change only a service's placement. Its task stays while the node matches, and is replaced once it doesn't."""
    for node in driver.cluster.nodes:
        node.host.description = msgspec.structs.replace(node.host.description, engine_labels=(("zone", "a"),))
        await driver.cluster.kill_agent(node)
        driver.cluster.start_agent(node)
    await driver.deploy(a_service())
    await driver.deploy(with_task(a_service(), placement=IN_ZONE_A))
    (left,) = [task for task in driver.tasks_in(TaskState.RUNNING) if task.desired is TaskState.RUNNING]
    host = driver.node_of(left).host
    host.description = msgspec.structs.replace(host.description, engine_labels=(("zone", "b"),))
    await driver.until(lambda: driver.running and driver.running[0].id != left.id, "the task is replaced")
    await driver.cluster.wait_converged()


async def prepared_task_yields_its_node(driver: ScenarioDriver) -> None:
    """Make a replacement task that was created ahead of its rolling update give up its node to a replica that has no running
    task.

    The new spec fits only once, on one node. That place is taken for a replica whose old task is still running, when the other
    replica's task exits. Its old version may not restart.
    """
    closed = driver.cluster.nodes[0]
    closed.host.description = msgspec.structs.replace(closed.host.description, features=())
    await driver.cluster.kill_agent(closed)
    driver.cluster.start_agent(closed)
    await driver.deploy(a_service(replicas=2, restart=RestartCondition.NONE))
    await driver.start_deploy(a_service(image="img:pulls-in-60s", replicas=2, port=30_000))
    await driver.until(lambda: driver.tasks_in(TaskState.PREPARING), "a replacement task is being prepared")
    (prepared,) = driver.tasks_in(TaskState.PREPARING)
    driver.crash(next(task for task in driver.tasks_in(TaskState.RUNNING) if task.slot != prepared.slot))
    await driver.until(lambda: prepared.id not in driver.cluster.view.tasks, "the prepared task is removed")
    await driver.cluster.submit(ScaleService(name="shop_web", replicas=1, principal=SYSTEM))
    await driver.cluster.wait_converged()


async def passed_check_prepares_more_tasks(driver: ScenarioDriver) -> None:
    """Update a service one replica at a time. Once a new task has passed its health check, all others are prepared."""
    await driver.deploy(a_service(replicas=4))
    service, check = a_service(image="img:v2", replicas=4), Healthcheck(test=("CMD", "true"))
    await driver.start_deploy(with_task(service, container=msgspec.structs.replace(service.task.container, healthcheck=check)))
    await driver.until(lambda: len(driver.tasks_in(TaskState.READY)) == 3, "three tasks are prepared")
    await driver.cluster.wait_converged()


async def service_starts_with_empty_volume(driver: ScenarioDriver) -> None:
    """Lose the node that has a service's volume, where the service is allowed to start elsewhere with an empty volume.

    When the node returns, its copy of the volume is stale. The second node is then lost too, and the user tells the service to
    use the first copy again.
    """
    volume = Mount(type=MountType.VOLUME, target="/data", source="shop_data")
    service = a_service()
    service = with_task(service, container=msgspec.structs.replace(service.task.container, mounts=(volume,)))
    settings = msgspec.structs.replace(service.settings, when_lost=WhenLost.EMPTY)
    await driver.deploy(msgspec.structs.replace(service, settings=settings))
    (old,) = driver.running
    first, second = driver.node_of(old), driver.other_node(old)
    await asyncio.sleep(5.0)
    await driver.cluster.kill_agent(first)
    await driver.until(
        lambda: [task for task in driver.running if task.node_id == second.id], "the task runs on the other node"
    )
    driver.cluster.start_agent(first)
    await driver.cluster.wait_converged()
    await asyncio.sleep(5.0)
    await driver.cluster.kill_agent(second)
    await driver.until(lambda: driver.tasks_in(TaskState.PENDING), "the task is pending")
    await driver.cluster.submit(ReleaseVolume(name="shop_data", principal=SYSTEM, to=first.id))
    await driver.until(
        lambda: [task for task in driver.running if task.node_id == first.id], "the task runs with the first copy of the volume"
    )
    driver.cluster.start_agent(second)
    await driver.cluster.wait_converged()


async def docker_engine_is_down_for_minutes(driver: ScenarioDriver) -> None:
    """Stop a node's Docker Engine for minutes. Its task is soon rescheduled, and the old container stops after recovery."""
    await driver.deploy(a_service(restart_seconds=5.0))
    (lost,) = driver.running
    host = driver.node_of(lost).host
    host.engine_up = False
    try:
        async with asyncio.timeout(RESCHEDULE_SECONDS):
            await driver.until(lambda: [task for task in driver.running if task.id != lost.id], "the task runs on another node")
    except TimeoutError:
        raise Violation(f"no replacement task is running {RESCHEDULE_SECONDS:g} s after the Docker Engine failed") from None
    await asyncio.sleep(300.0)
    host.engine_up = True
    await driver.cluster.wait_converged()


async def docker_engine_fails_under_fenced_task(driver: ScenarioDriver) -> None:
    """Stop the Docker Engine under a task that must never run on two nodes at once.

    The task may still be running, so it is not replaced until the Docker Engine recovers or the agent is disconnected too.
    """
    await driver.deploy(with_task(a_service(), fence=True))
    (kept,) = driver.running
    host = driver.node_of(kept).host
    host.engine_up = False
    await asyncio.sleep(300.0)
    if [task.id for task in driver.running] != [kept.id]:
        raise Violation("a fenced task was abandoned while it may still be running")
    host.engine_up = True
    await driver.cluster.wait_converged()
    if [task.id for task in driver.running] != [kept.id]:
        raise Violation("a fenced task was replaced unnecessarily")


async def fenced_task_is_partitioned(driver: ScenarioDriver) -> None:
    """Partition the node of a task that must never run twice. No replacement may start until the time that the node may run it
    without a manager has passed, and the task has stopped.
    """
    await driver.deploy(with_task(a_service(image="img:stops-in-8s"), fence=True))
    (lost,) = driver.running
    node = driver.node_of(lost)
    node.cut_off(True)
    await driver.until(lambda: [task for task in driver.running if task.id != lost.id], "a replacement task is running")
    node.cut_off(False)
    await driver.cluster.wait_converged()


async def fenced_task_is_partitioned_and_agent_restarts(driver: ScenarioDriver) -> None:
    """Restart the agent on a partitioned node that has a task which must never run twice.

    The restart doesn't extend the time that the node may run the task without a manager: the agent stops it as soon as it is
    back, and the manager waits no longer than usual to replace it.
    """
    await driver.deploy(with_task(a_service(image="img:stops-in-8s"), fence=True))
    (lost,) = driver.running
    node = driver.node_of(lost)
    node.cut_off(True)
    await asyncio.sleep(LEASE_SECONDS - 5.0)
    await driver.cluster.kill_agent(node)
    await asyncio.sleep(LEASE_SECONDS)
    driver.cluster.start_agent(node)
    await driver.until(lambda: [task for task in driver.running if task.id != lost.id], "a replacement task is running")
    node.cut_off(False)
    await driver.cluster.wait_converged()


async def fenced_task_is_partitioned_and_clock_jumps(driver: ScenarioDriver) -> None:
    """Partition the node of a task that must never run twice, then make the manager's clock jump and restart the manager.
    Neither may make it start a replacement before the old task has stopped.
    """
    await driver.deploy(with_task(a_service(image="img:stops-in-8s"), fence=True))
    (lost,) = driver.running
    node = driver.node_of(lost)
    node.cut_off(True)
    await driver.until(lambda: driver.running == [], "the node is marked as down")
    driver.cluster.leader.clock.drift = HOUR
    await asyncio.sleep(1.0)
    await driver.cluster.kill_manager()
    await driver.cluster.start_manager()
    await driver.until(lambda: driver.cluster.view.service_named("shop_web"), "the manager has restarted")
    await driver.until(lambda: [task for task in driver.running if task.id != lost.id], "a replacement task is running")
    node.cut_off(False)
    await driver.cluster.wait_converged()


async def node_of_fenced_task_is_removed(driver: ScenarioDriver) -> None:
    """Remove the node of a task that must never run on two nodes at once. The node rejoins immediately, and so learns that it
    must stop the task.
    """
    await driver.deploy(with_task(a_service(image="img:stops-in-8s"), fence=True))
    await asyncio.sleep(STOP_GRACE_SECONDS)
    (lost,) = driver.running
    await driver.cluster.submit(RemoveNode(id=lost.node_id, principal=SYSTEM, force=True))
    await driver.until(lambda: driver.running, "a replacement task is running")
    await driver.cluster.wait_converged()


async def host_reboots_while_task_starts(driver: ScenarioDriver) -> None:
    """Reboot a host while a task is starting. The agent finds the exited process and doesn't start it again."""
    await driver.start_deploy(a_service(image="img:starts-in-30s"))
    await driver.until(lambda: driver.tasks_in(TaskState.STARTING), "the task is starting")
    (starting,) = driver.tasks_in(TaskState.STARTING)
    node = driver.node_of(starting)
    await driver.cluster.kill_agent(node)
    node.reboot()
    driver.cluster.start_agent(node)
    await driver.cluster.wait_converged()


async def staged_content_is_never_deployed(driver: ScenarioDriver) -> None:
    """Upload specs that no deployment uses. They are kept for a grace period, then garbage-collected over several log
    entries.
    """
    await driver.deploy(a_service(), a_service("other"))
    services = [a_service(f"s{number}", f"img:{number}") for number in range(MANY_SPECS)]
    staged = prepare([(a_stack("never", *services, config=b"never"), Owner())], driver.cluster.key)
    await driver.cluster.submit(StageContent(specs=staged.specs, blobs=staged.blobs))
    await driver.deploy(a_service())
    await asyncio.sleep(1200.0)
    await driver.cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
    await asyncio.sleep(1200.0)
    driver.cluster.require_nothing_left()


SCENARIOS: dict[str, Scenario] = {
    scenario.__name__: scenario
    for scenario in (
        drain_replacement_fails_permanently,
        task_crashes_during_drain,
        drain_replacement_crashes_on_probation,
        nodes_are_down_for_a_day,
        task_crashes_on_paused_node,
        update_fails_without_previous_spec,
        update_stalls,
        update_waits_for_missing_volume,
        update_stalls_during_drain,
        update_fails_in_every_slot,
        update_is_retried_beside_unproven_task,
        update_pauses_with_prepared_tasks,
        update_is_superseded_while_starting,
        update_is_reverted_before_first_task_runs,
        old_task_is_lost_during_probation,
        failed_update_is_resumed_without_restarts,
        update_order_changes,
        updated_task_completes,
        node_stops_matching_placement,
        prepared_task_yields_its_node,
        passed_check_prepares_more_tasks,
        service_starts_with_empty_volume,
        docker_engine_is_down_for_minutes,
        docker_engine_fails_under_fenced_task,
        fenced_task_is_partitioned,
        fenced_task_is_partitioned_and_agent_restarts,
        fenced_task_is_partitioned_and_clock_jumps,
        node_of_fenced_task_is_removed,
        host_reboots_while_task_starts,
        staged_content_is_never_deployed,
        *DEPLOYMENT_SCENARIOS,
        *DRAIN_SCENARIOS,
        *UPDATE_SCENARIOS,
    )
}
