"""During a Swarm migration, a task waits for the Swarm task that it replaces, so that they never write to the same data."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from stackd.agent.executor.docker.adoption import swarm_migration
from stackd.agent.executor.docker.adoption.swarm_migration import SwarmMigration
from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.agent.executor.docker.engine.records import ContainerEvent
from stackd.agent.executor.docker.network.shared_ports import ListenMode, SharedPorts
from stackd.api.control.swarm_migration import SwarmRequest
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import Instant

LABELS = {"com.docker.swarm.service.id": "s1", "com.docker.swarm.service.name": "shop_db"}


class Engine:
    """A fake Docker Engine with one Swarm container while `runs` is set. It has left the swarm, so no manager is needed."""

    runs = True

    async def running(self, _labels: dict[str, str]) -> list[dict[str, Any]]:
        return [{"Id": "c1", "Config": {"Labels": LABELS}}] if self.runs else []

    async def inspect(self, _container: str) -> dict[str, Any]:
        return {"State": {"Running": self.runs}}

    async def list_names(self, _labels: dict[str, str], **_: bool) -> list[str]:
        return []

    async def call(self, _operation: object) -> dict[str, Any]:
        return {}


@pytest.fixture
def watch() -> ContainerWatch:
    return ContainerWatch()


def a_migration(tmp_path: Path, engine: Engine, watch: ContainerWatch) -> SwarmMigration:
    return SwarmMigration(engine, watch, SharedPorts(tmp_path, "data1"), tmp_path / "moves.json", "data1")


def take(*services: str, beside: tuple[str, ...] = ()) -> SwarmRequest:
    return SwarmRequest(step="take", stacks=("shop",), services=services, beside=beside)


def test_migrating_task_starts_once_the_swarm_task_has_stopped(tmp_path: Path, watch: ContainerWatch) -> None:
    async def scenario() -> None:
        engine = Engine()
        found = a_migration(tmp_path, engine, watch)
        await found.wait_for_swarm_tasks("shop_db")  # no migration has started yet
        await found.run_step(take("shop_db"))
        waiting = asyncio.create_task(found.wait_for_swarm_tasks("shop_db"))
        _, still = await asyncio.wait([waiting], timeout=0.05)
        assert still == {waiting}
        engine.runs = False
        watch.event(ContainerEvent(container_id="c1", action="die", at=Instant(1)))
        await asyncio.wait_for(waiting, 10)

    asyncio.run(scenario())


def test_migrating_task_times_out_instead_of_starting_next_to_the_swarm_task(
    tmp_path: Path, watch: ContainerWatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(swarm_migration, "WAIT_SECONDS", 0.0)

    async def scenario() -> None:
        engine = Engine()
        await a_migration(tmp_path, engine, watch).run_step(take("shop_db", "shop_web", beside=("shop_web",)))
        later = a_migration(tmp_path, engine, watch)
        with pytest.raises(TaskFault, match="Swarm still runs shop_db on this host") as caught:
            await later.wait_for_swarm_tasks("shop_db")
        assert caught.value.retry is Retry.LATER
        await later.wait_for_swarm_tasks("shop_web")
        assert later.listen_mode("shop_web") is ListenMode.ASIDE
        engine.runs = False
        await later.wait_for_swarm_tasks("shop_db")

    asyncio.run(scenario())
