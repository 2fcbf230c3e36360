"""Scripted scenarios for corner cases that random simulation runs rarely reach.

These cases need a day of virtual time, thousands of records or several coincidences. Scenarios use the same invariant checks
and coverage table as random runs. A scenario only has to reach its case, and the cluster must converge afterwards.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from stackd.base.time import HOUR
from stackd.engine.admit.inputs import ForceUpdate, ReleaseVolume, RemoveNode, RemoveStack, ScaleService, StageContent
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import SYSTEM, Availability, Owner, RolloutState
from stackd.manager.deploy.staging import prepare
from stackd.simulation.cluster import Violation
from stackd.simulation.deployments import DEPLOYMENTS
from stackd.simulation.fences import EXCUSED_SECONDS
from stackd.simulation.stacks import a_service, a_stack
from stackd.simulation.stage import Stage, moved, with_deadline, with_image, with_task
from stackd.spec.stack import FailureAction, Mount, MountType, Placement, RestartCondition, UpdateOrder, WhenLost

Corner = Callable[[Stage], Awaitable[None]]

NODES = 2
"""Number of nodes in a scenario's cluster."""

SEED = 1

GRAIN = 0.25
"""Timer granularity of the event loop, in seconds. Nearly simultaneous events are decided in one step."""

DAY_SECONDS = 86_400.0

ELSEWHERE_SECONDS = 30.0
"""Maximum time from a Docker Engine failure until the node's tasks run on another node."""

LEASE_SECONDS = 15.0
"""Duration of a node's lease in the simulated cluster."""

NOWHERE = Placement(constraints=("node.labels.disk == tape",))
IN_ZONE_A = Placement(constraints=("engine.labels.zone == a",))

MANY_SPECS = 2_100
"""A number of specs that exceeds the limit on records changed by one log entry."""


async def a_move_fails_for_good(stage: Stage) -> None:
    """Drain a node while the replacement task fails permanently. The old task stays until the progress deadline."""
    await stage.deploy(moved(with_deadline(a_service(max_attempts=1, restart_seconds=0.0), 60.0)))
    (old,) = stage.running
    stage.node_beside(old).host.registry_up = False
    await stage.set_node(old, Availability.DRAIN)
    await stage.until(lambda: stage.are(TaskState.REJECTED), "the replacement task is rejected")
    stage.node_beside(old).host.registry_up = True
    await stage.cluster.settle()


async def a_task_ends_while_it_is_moved(stage: Stage) -> None:
    """Crash a task during a start-first drain. The replacement that is already being prepared becomes its successor."""
    await stage.deploy(moved(a_service(image="img:pulls-in-10s")))
    (old,) = stage.running
    await stage.set_node(old, Availability.DRAIN)
    await stage.until(lambda: stage.are(TaskState.PREPARING), "the replacement task is being prepared")
    stage.crash(old)
    await stage.cluster.settle()


async def a_node_is_away_for_a_day(stage: Stage) -> None:
    """Keep the nodes down for a day. Their tasks must be marked as orphaned automatically."""
    await stage.deploy(a_service(everywhere=True))
    for node in stage.cluster.nodes:
        await stage.cluster.kill_agent(node)
    await asyncio.sleep(DAY_SECONDS + 600.0)
    if not stage.are(TaskState.ORPHANED):
        raise Violation("the tasks of the lost nodes were not marked as orphaned")
    for node in stage.cluster.nodes:
        stage.cluster.start_agent(node)
    await stage.cluster.settle()


async def a_paused_node_loses_its_task(stage: Stage) -> None:
    """Crash a global task on a paused node. The task is not replaced until the node is active again."""
    await stage.deploy(a_service(everywhere=True))
    lost, _ = stage.running
    await stage.set_node(lost, Availability.PAUSE)
    stage.crash(lost)
    await stage.until(lambda: stage.are(TaskState.FAILED), "the task has failed")
    await stage.set_node(lost, Availability.ACTIVE)
    await stage.cluster.settle()


async def an_update_fails_with_nothing_to_go_back_to(stage: Stage) -> None:
    """Fail an update that has no previous spec to roll back to.

    A rollback clears the previous spec. A node that was paused during the rollback still runs the failed spec. Replacing that
    task later counts as a new update, and this update fails.
    """
    first = a_service(everywhere=True, failure_action=FailureAction.ROLLBACK, monitor_seconds=30.0, parallelism=0)
    await stage.deploy(first)
    await stage.begin(with_image(first, "img:v2"))
    await stage.until(lambda: len(stage.running) == NODES, "the second spec is running")
    left, changed = stage.running
    await stage.set_node(left, Availability.PAUSE)
    stage.crash(changed)
    await stage.until_update_is(RolloutState.ROLLBACK_COMPLETED)
    await stage.set_node(left, Availability.ACTIVE)
    await stage.until_update_is(RolloutState.UPDATING)
    await stage.until(lambda: len(stage.running) == NODES, "the first spec is running again")
    stage.crash(next(task for task in stage.running if task.node_id == left.node_id))
    await stage.until_update_is(RolloutState.PAUSED)
    await stage.cluster.submit(ForceUpdate(name="shop_web", principal=SYSTEM))
    await stage.cluster.settle()


async def an_update_stands_still(stage: Stage) -> None:
    """Stall an update with unschedulable tasks until its progress deadline fails it, then redeploy the old spec."""
    first = with_deadline(a_service(), 20.0)
    await stage.deploy(first)
    await stage.begin(with_task(with_image(first, "img:v2"), placement=NOWHERE))
    await stage.until_update_is(RolloutState.PAUSED)
    await stage.deploy(first)


async def an_update_stands_still_beside_a_move(stage: Stage) -> None:
    """Drain a node during a stalled update. The update's message must not name a running task as what it waits for."""
    slow = moved(with_deadline(a_service(image="img:pulls-in-60s", replicas=3, failure_action=FailureAction.CONTINUE), 20.0))
    await stage.deploy(with_image(slow, "img:v1"))
    await stage.begin(slow)
    await stage.until(lambda: stage.running, "the first slot is updated")
    await stage.set_node(stage.running[0], Availability.DRAIN)
    await stage.cluster.settle()


async def an_update_fails_in_every_slot(stage: Stage) -> None:
    """Fail an update in every slot. Each new task is retried once, the old tasks stay, and the update continues."""
    first = a_service(replicas=6, failure_action=FailureAction.CONTINUE, max_attempts=1)
    await stage.deploy(first)
    await stage.begin(with_image(first, "img:missing:pulls-in-2s"))
    await stage.until_update_is(RolloutState.COMPLETED)
    await stage.deploy(with_image(first, "img:v2"))


async def an_update_is_paused_while_slots_are_prepared(stage: Stage) -> None:
    """Pause an update while replacement tasks are prepared. Those in slots that still have their old task are removed."""
    first = a_service(replicas=4)
    await stage.deploy(first)
    await stage.begin(with_image(first, "img:exits-1-after-2s"))
    await stage.until_update_is(RolloutState.PAUSED)
    await stage.deploy(with_image(first, "img:v2"))


async def an_update_is_overtaken_while_it_starts(stage: Stage) -> None:
    """Supersede a start-first update while its task starts. That task is removed, and the old task keeps running."""
    first = a_service(order=UpdateOrder.START_FIRST)
    await stage.deploy(first)
    await stage.begin(with_image(first, "img:starts-in-30s"))
    await stage.until(lambda: stage.are(TaskState.STARTING), "the task of the second spec is starting")
    await stage.deploy(with_image(first, "img:v3"))


async def an_update_is_taken_back_before_the_first_task_runs(stage: Stage) -> None:
    """Revert a start-first update while the original task is still starting. That task takes over from its successor."""
    first = a_service(image="img:starts-in-60s", order=UpdateOrder.START_FIRST)
    await stage.begin(first)
    await stage.until(lambda: stage.are(TaskState.STARTING), "the task of the first spec is starting")
    await stage.begin(with_image(first, "img:starts-in-5s"))
    await stage.until(lambda: len(stage.are(TaskState.STARTING)) > 1, "the tasks of both specs are starting")
    await stage.deploy(first)


async def an_update_changes_its_order(stage: Stage) -> None:
    """Change an update from stop-first to start-first.

    The prepared task relies on resources that the old task holds, so it must be prepared again.
    """
    first = a_service(image="img:pulls-in-10s")
    await stage.deploy(with_image(first, "img:v1"))
    await stage.begin(first)
    await stage.until(lambda: stage.are(TaskState.PREPARING), "the replacement task is being prepared")
    await stage.deploy(a_service(image="img:pulls-in-10s", order=UpdateOrder.START_FIRST))


async def an_update_to_what_completes(stage: Stage) -> None:
    """Update to an image that exits with status 0. A completed task that needs no restart is not an update failure."""
    first = a_service(restart=RestartCondition.ON_FAILURE)
    await stage.deploy(first)
    await stage.begin(with_image(first, "img:exits-0-after-2s"))
    await stage.until_update_is(RolloutState.COMPLETED)
    await stage.deploy(first)


async def a_node_changes_after_its_tasks_were_left(stage: Stage) -> None:
    """Change only a service's placement. Its task stays while the node matches, and is replaced once it doesn't."""
    for node in stage.cluster.nodes:
        node.host.description = msgspec.structs.replace(node.host.description, engine_labels=(("zone", "a"),))
        await stage.cluster.kill_agent(node)
        stage.cluster.start_agent(node)
    await stage.deploy(a_service())
    await stage.deploy(with_task(a_service(), placement=IN_ZONE_A))
    (left,) = [task for task in stage.are(TaskState.RUNNING) if task.desired is TaskState.RUNNING]
    host = stage.node_of(left).host
    host.description = msgspec.structs.replace(host.description, engine_labels=(("zone", "b"),))
    await stage.until(lambda: stage.running and stage.running[0].id != left.id, "the task is replaced")
    await stage.cluster.settle()


async def what_is_prepared_makes_room(stage: Stage) -> None:
    """Make a prepared task give up its node to a slot that has no running task.

    The new spec fits only once, on one node. It is being prepared there for a slot that still has its old task when the other
    slot's task exits.
    """
    closed = stage.cluster.nodes[0]
    closed.host.description = msgspec.structs.replace(closed.host.description, features=())
    await stage.cluster.kill_agent(closed)
    stage.cluster.start_agent(closed)
    await stage.deploy(a_service(replicas=2))
    await stage.begin(a_service(image="img:pulls-in-60s", replicas=2, port=30_000))
    await stage.until(lambda: stage.are(TaskState.PREPARING), "a replacement task is being prepared")
    (prepared,) = stage.are(TaskState.PREPARING)
    stage.crash(next(task for task in stage.are(TaskState.RUNNING) if task.slot != prepared.slot))
    await stage.until(lambda: prepared.id not in stage.cluster.view.tasks, "the prepared task is removed")
    await stage.cluster.submit(ScaleService(name="shop_web", replicas=1, principal=SYSTEM))
    await stage.cluster.settle()


async def a_service_starts_without_its_data(stage: Stage) -> None:
    """Lose the node of a volume whose service may start with an empty volume.

    The copy that returns with the node is stale. When the second node is lost too, the user makes the first copy current again.
    """
    volume = Mount(type=MountType.VOLUME, target="/data", source="shop_data")
    service = a_service()
    service = with_task(service, container=msgspec.structs.replace(service.task.container, mounts=(volume,)))
    settings = msgspec.structs.replace(service.settings, when_lost=WhenLost.EMPTY)
    await stage.deploy(msgspec.structs.replace(service, settings=settings))
    (old,) = stage.running
    first, second = stage.node_of(old), stage.node_beside(old)
    await asyncio.sleep(5.0)
    await stage.cluster.kill_agent(first)
    await stage.until(lambda: [task for task in stage.running if task.node_id == second.id], "the task runs on the other node")
    stage.cluster.start_agent(first)
    await stage.cluster.settle()
    await asyncio.sleep(5.0)
    await stage.cluster.kill_agent(second)
    await stage.until(lambda: stage.are(TaskState.PENDING), "the task is pending")
    await stage.cluster.submit(ReleaseVolume(name="shop_data", principal=SYSTEM, to=first.id))
    await stage.until(
        lambda: [task for task in stage.running if task.node_id == first.id], "the task runs with the first copy of the volume"
    )
    stage.cluster.start_agent(second)
    await stage.cluster.settle()


async def an_engine_is_dead_for_minutes(stage: Stage) -> None:
    """Stop a node's Docker Engine for minutes. Its task is soon rescheduled, and the old container stops after recovery."""
    await stage.deploy(a_service(restart_seconds=5.0))
    (lost,) = stage.running
    host = stage.node_of(lost).host
    host.engine_up = False
    try:
        async with asyncio.timeout(ELSEWHERE_SECONDS):
            await stage.until(lambda: [task for task in stage.running if task.id != lost.id], "the task runs on another node")
    except TimeoutError:
        raise Violation(f"no replacement task is running {ELSEWHERE_SECONDS:g} s after the Docker Engine failed") from None
    await asyncio.sleep(300.0)
    host.engine_up = True
    await stage.cluster.settle()


async def an_engine_dies_under_a_fenced_task(stage: Stage) -> None:
    """Stop the Docker Engine under a fenced task.

    The task may still be running, so it is not replaced until the Docker Engine recovers or the agent is disconnected too.
    """
    await stage.deploy(with_task(a_service(), fence=True))
    (kept,) = stage.running
    host = stage.node_of(kept).host
    host.engine_up = False
    await asyncio.sleep(300.0)
    if [task.id for task in stage.running] != [kept.id]:
        raise Violation("a fenced task was abandoned while it may still be running")
    host.engine_up = True
    await stage.cluster.settle()
    if [task.id for task in stage.running] != [kept.id]:
        raise Violation("a fenced task was replaced unnecessarily")


async def a_fenced_task_is_cut_off(stage: Stage) -> None:
    """Partition the node of a fenced task. No replacement starts until the lease has expired and the task has stopped."""
    await stage.deploy(with_task(a_service(image="img:stops-in-8s"), fence=True))
    (lost,) = stage.running
    node = stage.node_of(lost)
    node.cut_off(True)
    await stage.until(lambda: [task for task in stage.running if task.id != lost.id], "a replacement task is running")
    node.cut_off(False)
    await stage.cluster.settle()


async def a_fenced_task_is_cut_off_and_its_agent_restarts(stage: Stage) -> None:
    """Restart the agent of a partitioned fenced task.

    The restart doesn't extend the lease: the agent stops the task as soon as it is back, and the manager waits no longer than
    usual.
    """
    await stage.deploy(with_task(a_service(image="img:stops-in-8s"), fence=True))
    (lost,) = stage.running
    node = stage.node_of(lost)
    node.cut_off(True)
    await asyncio.sleep(LEASE_SECONDS - 5.0)
    await stage.cluster.kill_agent(node)
    await asyncio.sleep(LEASE_SECONDS)
    stage.cluster.start_agent(node)
    await stage.until(lambda: [task for task in stage.running if task.id != lost.id], "a replacement task is running")
    node.cut_off(False)
    await stage.cluster.settle()


async def a_fenced_task_is_cut_off_and_clocks_jump(stage: Stage) -> None:
    """Make the manager's clock jump and restart the manager. Neither may shorten the wait for a partitioned fenced task."""
    await stage.deploy(with_task(a_service(image="img:stops-in-8s"), fence=True))
    (lost,) = stage.running
    node = stage.node_of(lost)
    node.cut_off(True)
    await stage.until(lambda: stage.running == [], "the node is marked as down")
    stage.cluster.leader.clock.drift = HOUR
    await asyncio.sleep(1.0)
    await stage.cluster.kill_manager()
    await stage.cluster.start_manager()
    await stage.until(lambda: stage.cluster.view.service_named("shop_web"), "the manager has restarted")
    await stage.until(lambda: [task for task in stage.running if task.id != lost.id], "a replacement task is running")
    node.cut_off(False)
    await stage.cluster.settle()


async def a_fenced_task_loses_its_node(stage: Stage) -> None:
    """Remove the node of a fenced task. The node rejoins immediately, and so learns that it must stop the task."""
    await stage.deploy(with_task(a_service(image="img:stops-in-8s"), fence=True))
    await asyncio.sleep(EXCUSED_SECONDS)
    (lost,) = stage.running
    await stage.cluster.submit(RemoveNode(id=lost.node_id, principal=SYSTEM, force=True))
    await stage.until(lambda: stage.running, "a replacement task is running")
    await stage.cluster.settle()


async def a_host_reboots_while_a_task_starts(stage: Stage) -> None:
    """Reboot a host while a task is starting. The agent finds the exited process and doesn't start it again."""
    await stage.begin(a_service(image="img:starts-in-30s"))
    await stage.until(lambda: stage.are(TaskState.STARTING), "the task is starting")
    (starting,) = stage.are(TaskState.STARTING)
    node = stage.node_of(starting)
    await stage.cluster.kill_agent(node)
    node.reboot()
    stage.cluster.start_agent(node)
    await stage.cluster.settle()


async def content_that_nobody_deploys(stage: Stage) -> None:
    """Stage content that is never deployed. It is kept for a grace period, then collected over several log entries."""
    await stage.deploy(a_service(), a_service("other"))
    services = [a_service(f"s{number}", f"img:{number}") for number in range(MANY_SPECS)]
    staged = prepare([(a_stack("never", *services, config=b"never"), Owner())], stage.cluster.key)
    await stage.cluster.submit(StageContent(specs=staged.specs, blobs=staged.blobs))
    await stage.deploy(a_service())
    await asyncio.sleep(1200.0)
    await stage.cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
    await asyncio.sleep(1200.0)
    stage.cluster.require_nothing_left()


CORNERS: dict[str, Corner] = {
    corner.__name__: corner
    for corner in (
        a_move_fails_for_good,
        a_task_ends_while_it_is_moved,
        a_node_is_away_for_a_day,
        a_paused_node_loses_its_task,
        an_update_fails_with_nothing_to_go_back_to,
        an_update_stands_still,
        an_update_stands_still_beside_a_move,
        an_update_fails_in_every_slot,
        an_update_is_paused_while_slots_are_prepared,
        an_update_is_overtaken_while_it_starts,
        an_update_is_taken_back_before_the_first_task_runs,
        an_update_changes_its_order,
        an_update_to_what_completes,
        a_node_changes_after_its_tasks_were_left,
        what_is_prepared_makes_room,
        a_service_starts_without_its_data,
        an_engine_is_dead_for_minutes,
        an_engine_dies_under_a_fenced_task,
        a_fenced_task_is_cut_off,
        a_fenced_task_is_cut_off_and_its_agent_restarts,
        a_fenced_task_is_cut_off_and_clocks_jump,
        a_fenced_task_loses_its_node,
        a_host_reboots_while_a_task_starts,
        content_that_nobody_deploys,
        *DEPLOYMENTS,
    )
}
