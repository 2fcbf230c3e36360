"""Fake hosts behave as strictly as real ones, and the fencing checker observes them correctly."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable

import pytest

from stackd.agent.executor.base import TaskContext, TaskExitedError
from stackd.base.ids import ServiceId, TaskId
from tests.support.builders.agent import a_host, a_spec, an_assignment
from tests.support.simulator.executor import FakeController, FakeExecutor
from tests.support.simulator.fencing import STOP_GRACE_SECONDS, FencingChecker
from tests.support.simulator.host import FakeHost, FencedSlot, ImageBehaviour
from tests.support.simulator.loop import VirtualClock, run

SLOT = FencedSlot(ServiceId("s1"), 1)


def scenario(main: Callable[[], Awaitable[None]]) -> None:
    async def whole() -> None:
        await main()

    run(whole())


def a_controller(host: FakeHost, image: str = "img:v1") -> FakeController:
    spec = a_spec(image)
    return FakeController(host, TaskContext(assignment=an_assignment(spec=spec), spec=spec, files={}), VirtualClock())


async def started(host: FakeHost, image: str = "img:v1") -> FakeController:
    await FakeExecutor(host, VirtualClock()).start()
    controller = a_controller(host, image)
    await controller.prepare()
    await controller.start()
    return controller


def test_simulated_runtime_restarts_an_exited_container_unless_it_has_inspected_it_first() -> None:
    async def main() -> None:
        host = a_host()
        controller = await started(host)
        host.reboot()
        await controller.start()
        looking = a_controller(host)
        await looking.adopt()
        await looking.start()
        assert host.starts[TaskId("t1")] == 1
        await a_controller(host).start()
        assert host.starts[TaskId("t1")] == 2
        assert host.containers[TaskId("t1")].running

    scenario(main)


def test_restarted_fake_container_ignores_the_exit_timer_of_its_previous_process() -> None:
    async def main() -> None:
        host = a_host()
        await started(host, "img:exits-3-after-10s")
        await asyncio.sleep(6)
        host.reboot()
        await a_controller(host, "img:exits-3-after-10s").start()
        await asyncio.sleep(6)
        assert host.containers[TaskId("t1")].running
        await asyncio.sleep(6)
        assert host.containers[TaskId("t1")].exit_code == 3

    scenario(main)


def test_fake_container_with_a_health_check_can_exit_before_it_is_healthy() -> None:
    async def main() -> None:
        host = a_host()
        starting = asyncio.ensure_future(started(host, "img:starts-in-30s"))
        await asyncio.sleep(5)
        assert host.containers[TaskId("t1")].running
        assert not starting.done()
        host.end(host.containers[TaskId("t1")], 1)
        with pytest.raises(TaskExitedError) as ended:
            await starting
        assert ended.value.exit.code == 1

    scenario(main)


async def two_hosts() -> tuple[FakeHost, FakeHost, FencingChecker]:
    """Return two hosts whose agents are past the grace period, and their checker. The fenced slot runs on the first."""
    one, other = (FakeHost(name, random.Random(name)) for name in ("one", "other"))
    fences = FencingChecker([one, other])
    for host in (one, other):
        host.set_agent_running(True)
    await asyncio.sleep(STOP_GRACE_SECONDS)
    one.start(one.create(TaskId("t1"), SLOT), ImageBehaviour())
    return one, other, fences


def test_simulator_detects_an_at_most_once_replica_running_on_two_hosts() -> None:
    async def main() -> None:
        _, other, fences = await two_hosts()
        other.start(other.create(TaskId("t2"), SLOT), ImageBehaviour())
        (finding,) = fences.findings
        assert "t2 starts on other in slot 1 of s1, where t1 is running on one" in finding

    scenario(main)


def test_simulator_allows_an_at_most_once_replica_to_move_after_its_task_exits() -> None:
    async def main() -> None:
        one, other, fences = await two_hosts()
        one.end(one.containers[TaskId("t1")], 143)
        other.start(other.create(TaskId("t2"), SLOT), ImageBehaviour())
        assert not fences.findings
        assert fences.handed_on == 1

    scenario(main)


def test_simulator_gives_a_host_time_to_stop_an_at_most_once_replica_after_an_outage() -> None:
    async def main() -> None:
        one, other, fences = await two_hosts()
        one.set_agent_running(False)
        await asyncio.sleep(2 * STOP_GRACE_SECONDS)
        other.start(other.create(TaskId("t2"), SLOT), ImageBehaviour())
        one.set_agent_running(True)
        one.engine_up = False
        await asyncio.sleep(2 * STOP_GRACE_SECONDS)
        one.engine_up = True
        other.start(other.create(TaskId("t3"), SLOT), ImageBehaviour())
        assert not fences.findings
        await asyncio.sleep(STOP_GRACE_SECONDS)
        other.start(other.create(TaskId("t4"), SLOT), ImageBehaviour())
        assert len(fences.findings) == 1

    scenario(main)
