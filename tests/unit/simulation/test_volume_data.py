"""The volume data checker detects lost data, and two tasks that use one volume."""

from __future__ import annotations

import asyncio
import random

from stackd.base.ids import TaskId
from tests.support.simulator.host import FakeHost, ImageBehaviour
from tests.support.simulator.loop import run
from tests.support.simulator.volume_data import VolumeDataChecker


def make_hosts_and_checker() -> tuple[FakeHost, FakeHost, VolumeDataChecker]:
    hosts = [FakeHost(name, random.Random(1)) for name in ("east", "west")]
    return hosts[0], hosts[1], VolumeDataChecker(hosts)


async def run_on(host: FakeHost, task: str, seconds: float = 5.0) -> None:
    host.start(host.create(TaskId(task), slot="shop_db.1", volumes=("shop_data",)), ImageBehaviour())
    await asyncio.sleep(seconds)


def test_simulator_accepts_a_replica_that_restarts_with_its_volume_data() -> None:
    async def scenario() -> None:
        east, _, data = make_hosts_and_checker()
        for task in ("t1", "t2"):
            await run_on(east, task)
            east.remove(TaskId(task))
        assert data.findings == []
        assert data.found_again == 1

    run(scenario())


def test_simulator_detects_a_replica_that_starts_on_a_host_without_its_volume_data() -> None:
    async def scenario() -> None:
        east, west, data = make_hosts_and_checker()
        await run_on(east, "t1")
        east.remove(TaskId("t1"))
        await run_on(west, "t2")
        (finding,) = data.findings
        assert "starts on west with row None of shop_data, where row 1 was committed" in finding

    run(scenario())


def test_simulator_detects_two_tasks_of_one_replica_using_a_volume_at_once() -> None:
    async def scenario() -> None:
        east, _, data = make_hosts_and_checker()
        await run_on(east, "t1")
        await run_on(east, "t2")
        assert "where t1 still uses shop_data" in data.findings[0]

    run(scenario())
