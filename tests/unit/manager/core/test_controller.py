"""Tests that an exception in a controller is contained, counted and retried."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import cast
from unittest.mock import Mock

from stackd.base.ids import NodeId
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.sources import SourceController
from stackd.engine.state.store import Store
from stackd.manager.core.controller import Controller
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.manager import Manager, ManagerDeps
from stackd.raft.consensus import Cluster, Member
from stackd.security.keys import KEY_BYTES, RootKey
from tests.support.builders.live_manager import LiveManager
from tests.support.fakes.manager_cluster import MemoryKeyFile
from tests.support.raft.memory_consensus import MemoryConsensus, MemoryLog
from tests.support.simulator.loop import VirtualClock, run


class SingleMember(MemoryConsensus):
    """In-memory consensus with the membership calls that the controllers use."""

    log_end = 0
    epoch = 0
    known_leader = "node1"

    async def members(self) -> tuple[Member, ...]:
        return ()

    def feature_level(self) -> int:
        return 1


async def run_for(controller: Controller, seconds: float) -> list[str]:
    """Run a controller for some time and return the failures that it reported."""
    failures: list[str] = []
    running = asyncio.create_task(controller.run(failures.append))
    await asyncio.sleep(seconds)
    running.cancel()
    await asyncio.wait([running], timeout=1)
    assert running.cancelled()
    return failures


def test_manager_survives_an_exception_in_each_controller_and_runs_the_controller_again(tmp_path: Path) -> None:
    passes: Counter[str] = Counter()

    def fail_once(name: str, reconcile: Callable[[], Awaitable[None]]) -> Callable[[], Awaitable[None]]:
        async def failing() -> None:
            passes[name] += 1
            if passes[name] == 1:
                raise KeyError(name)
            await reconcile()

        return failing

    async def main() -> None:
        node_id, key, clock, meter = NodeId("node1"), RootKey(bytes(KEY_BYTES)), VirtualClock(), Mock()
        consensus = SingleMember(MemoryLog())
        await consensus.start()
        deps = ManagerDeps(
            node_id=node_id,
            cluster_id="c1",
            store=Store(),
            consensus=cast(Cluster, consensus),
            cluster_key=key,
            key_file=MemoryKeyFile(),
        )
        sources = SourceController(UpOptions(data_dir=tmp_path), node_id, key, clock)
        tags = TagResolver(lambda: manager.writer.view)
        manager = Manager(deps, clock, random.Random(1), controllers=(sources.controller, tags.controller), meter=meter)
        sources.attach(manager.writer)
        await sources.stop_sources()  # polling sources needs threads, which virtual time lacks
        controllers = manager.role.controllers
        for controller in controllers:
            controller.reconcile = fail_once(controller.name, controller.reconcile)
        running = asyncio.create_task(manager.run())
        await asyncio.sleep(90)

        assert not running.done()
        await manager.writer.submit(LiveManager.registration())
        assert node_id in manager.writer.view.nodes
        assert len(passes) == len(controllers) >= 11
        assert all(count >= 2 for count in passes.values())
        assert sorted(call.args[0] for call in meter.controller_failed.call_args_list) == sorted(passes)
        running.cancel()
        await asyncio.wait([running])

    run(main())


def test_controller_doubles_its_retry_delay_up_to_its_interval() -> None:
    times: list[float] = []

    async def reconcile() -> None:
        times.append(asyncio.get_running_loop().time())
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())

    assert run(run_for(Controller("broken", reconcile, (), 5.0), 18)) == ["broken"] * 6
    assert [round(time - times[0]) for time in times] == [0, 1, 3, 7, 12, 17]


def test_controller_runs_one_job_per_key_records_failed_jobs_and_cancels_the_rest() -> None:
    started: list[str] = []

    async def endless() -> None:
        started.append("endless")
        await asyncio.Event().wait()

    async def reconcile() -> None:
        controller.start_job("endless", endless)
        controller.start_job("failing", fail)

    controller = Controller("jobs", reconcile, (), 1.0)
    assert run(run_for(controller, 2.5)) == ["jobs"] * 3
    assert (started, controller.jobs) == (["endless"], {})


def test_cancelled_controller_stops_even_if_its_cleanup_raises() -> None:
    async def reconcile() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await fail()

    assert run(run_for(Controller("cleanup", reconcile), 1)) == []


async def fail() -> None:
    raise KeyError("injected")
