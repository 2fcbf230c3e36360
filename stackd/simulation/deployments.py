"""Scripted deployment scenarios: waiting for a migration job, an automatic revert, and a manual pause."""

from __future__ import annotations

import asyncio

from stackd.engine.admit.inputs import PauseService
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import SYSTEM, Availability, RolloutState
from stackd.simulation.cluster import Violation
from stackd.simulation.stacks import a_service
from stackd.simulation.stage import Stage
from stackd.spec.stack import RestartCondition, ServiceMode, ServiceSpec

MIGRATED, HANGING = "exits-0-after-2s", "starts-in-900s"


def a_release(version: int, migration: str = MIGRATED) -> tuple[ServiceSpec, ServiceSpec]:
    """Return a migration job and a web service that depends on its completion."""
    job = a_service("migrate", f"db{version}:{migration}", mode=ServiceMode.REPLICATED_JOB, restart=RestartCondition.NONE)
    return job, a_service("web", f"img:v{version}", replicas=2, completed="migrate", monitor_seconds=1.0)


async def a_node_is_drained_while_a_release_waits(stage: Stage) -> None:
    """Drain a node while a release waits for its migration.

    Tasks that move or fail meanwhile are replaced with the current release. The next deployment supersedes the waiting one.
    """
    await stage.deploy(*a_release(1))
    before = stage.service.spec
    await stage.begin(*a_release(2, HANGING))
    left, _ = stage.running
    await stage.set_node(left, Availability.DRAIN)
    await stage.until(lambda: all(task.node_id != left.node_id for task in stage.running), "the task has moved")
    stage.crash(stage.running[0])
    await asyncio.sleep(20.0)
    if len(stage.running) != 2 or stage.service.spec != before:
        raise Violation("the previous release did not keep running")
    await stage.deploy(*a_release(3))


async def a_release_gives_way(stage: Stage) -> None:
    """Fail a release after its migration. The previous release must be restored immediately."""
    await stage.deploy(*a_release(1))
    before = stage.service.spec
    await stage.begin(
        *a_release(2)[:1], a_service("web", "img:exits-1-after-2s", replicas=2, completed="migrate"), reverts=True
    )
    await stage.until(lambda: len(stage.cluster.view.revisions) == 3, "the failed release is reverted")
    await stage.cluster.settle()
    if stage.service.spec != before:
        raise Violation("the previous release was not restored")


async def a_rollout_is_paused_by_hand(stage: Stage) -> None:
    """Pause a rollout manually. No further task is stopped until it is resumed, whatever happens on the nodes."""
    await stage.deploy(a_service(replicas=4, delay_seconds=2.0))
    await stage.begin(a_service(image="img:v2", replicas=4, delay_seconds=2.0))
    await stage.until(lambda: stage.running, "the first slot is updated")
    await stage.cluster.submit(PauseService(name="shop_web", principal=SYSTEM))
    stage.crash(stage.running[0])
    await asyncio.sleep(30.0)
    if stage.rollout is not RolloutState.PAUSED or len(stage.are(TaskState.RUNNING)) != 4 or len(stage.running) == 4:
        raise Violation("the rollout was not paused")
    await stage.cluster.submit(PauseService(name="shop_web", principal=SYSTEM, resume=True))
    await stage.cluster.settle()


DEPLOYMENTS = (a_node_is_drained_while_a_release_waits, a_release_gives_way, a_rollout_is_paused_by_hand)
