"""Tests that the leader role follows elections and redirects agents to the leader."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from stackd.api.agent.messages import Assignments, Goodbye, Welcome
from stackd.api.rpc.stream import memory_pair
from stackd.base.errors import Unavailable
from stackd.engine.state.model import Node
from stackd.engine.state.store import Store
from stackd.engine.state.values import NodeState
from stackd.manager.core.controller import RETRY_SECONDS, Controller
from stackd.manager.core.writer import Writer
from stackd.manager.leader import NOT_LEADER, LeaderRole
from tests.support.builders.manager import NODE, a_hello, unseal
from tests.support.raft.ensemble import Ensemble, EnsembleTiming
from tests.support.simulator.loop import EPOCH, VirtualClock, run


@dataclass
class Manager:
    """The manager under test, named `here`. The member `there` exists only to become the leader."""

    ensemble: Ensemble
    writer: Writer
    role: LeaderRole
    group: asyncio.TaskGroup

    async def hello(self) -> tuple[Any, Any]:
        """Send Hello and return the agent's stream and the first message that it receives."""
        agent, manager = memory_pair()
        self.group.create_task(self.role.serve(manager, node=Node(id=NODE, created_at=EPOCH)))
        await agent.send(a_hello(NODE))
        return agent, await agent.receive()


def scenario(story: Callable[[Manager], Awaitable[None]], *controllers: Controller) -> None:
    """Run a test against a manager that starts as the leader."""

    async def whole() -> None:
        ensemble = Ensemble(["here", "there"], random.Random(1), EnsembleTiming(lag_seconds=(0.1, 0.1)))
        here, there = ensemble.member("here"), ensemble.member("there")
        await here.start()
        await there.start()
        writer = Writer(Store(), here, VirtualClock(), random.Random(1))
        role = LeaderRole(writer, here, unseal, b"key", lambda: here.known_leader, controllers=controllers)
        async with asyncio.TaskGroup() as group:
            parts = [group.create_task(writer.run()), group.create_task(role.run())]
            ensemble.depose("here")
            await asyncio.sleep(0.1)
            await story(Manager(ensemble, writer, role, group))
            for part in parts:
                part.cancel()
            here.crash()

    run(whole())


def test_leader_accepts_agent_sessions() -> None:
    async def story(manager: Manager) -> None:
        agent, first = await manager.hello()
        assert isinstance(first, Welcome)
        assert isinstance(await agent.receive(), Assignments)
        await agent.close()

    scenario(story)


def test_follower_redirects_agents_to_the_leader() -> None:
    async def story(manager: Manager) -> None:
        manager.ensemble.depose("there")
        await asyncio.sleep(0.1)
        assert manager.role.dispatcher is None
        _, first = await manager.hello()
        assert first == Goodbye(reason=NOT_LEADER, leader="there")

    scenario(story)


def test_losing_leadership_ends_agent_sessions_without_marking_nodes_disconnected() -> None:
    async def story(manager: Manager) -> None:
        agent, _ = await manager.hello()
        await agent.receive()
        manager.ensemble.depose("there")
        assert await agent.receive() == Goodbye(reason=NOT_LEADER, leader="there")
        status = manager.writer.view.node_statuses.get(NODE)
        assert status is not None
        assert status.state is NodeState.READY

    scenario(story)


def test_agent_that_sends_hello_during_a_leader_change_gets_no_session() -> None:
    async def story(manager: Manager) -> None:
        agent, end = memory_pair()
        manager.group.create_task(manager.role.serve(end, node=Node(id=NODE, created_at=EPOCH)))
        await asyncio.sleep(0.1)
        manager.ensemble.depose("there")
        await asyncio.sleep(0.1)
        await agent.send(a_hello(NODE))
        assert await agent.receive() == Goodbye(reason=NOT_LEADER, leader="there")

    scenario(story)


def test_reelected_leader_accepts_agents_again() -> None:
    async def story(manager: Manager) -> None:
        former = manager.role.dispatcher
        manager.ensemble.depose("there")
        manager.ensemble.depose("here")
        await asyncio.sleep(0.1)
        assert manager.role.dispatcher not in (None, former)
        agent, first = await manager.hello()
        assert isinstance(first, Welcome)
        await agent.close()

    scenario(story)


def test_controllers_run_only_while_the_manager_is_the_leader() -> None:
    under_way: list[str] = []

    async def reconcile() -> None:
        under_way.append("pass")
        try:
            await asyncio.Event().wait()
        finally:
            under_way.remove("pass")

    async def story(manager: Manager) -> None:
        assert under_way == ["pass"]
        manager.ensemble.depose("there")
        await asyncio.sleep(0.1)
        assert under_way == []
        manager.ensemble.depose("here")
        await asyncio.sleep(0.1)
        assert under_way == ["pass"]

    scenario(story, Controller("endless", reconcile))


def test_controller_retries_a_failed_pass_and_reruns_when_a_watched_record_changes() -> None:
    passes: list[float] = []

    async def reconcile() -> None:
        passes.append(asyncio.get_running_loop().time())
        if len(passes) == 1:
            raise Unavailable("raft.member.change_pending", "not now")

    async def story(manager: Manager) -> None:
        await asyncio.sleep(0.1)
        assert len(passes) == 1
        await asyncio.sleep(2 * RETRY_SECONDS)
        assert len(passes) == 2
        await manager.hello()  # creates a node record
        await asyncio.sleep(0.1)
        assert len(passes) == 3
        await asyncio.sleep(10)
        assert len(passes) == 3

    scenario(story, Controller("nodes", reconcile, (Node,)))


def test_controller_with_an_interval_reconciles_periodically() -> None:
    passes: list[float] = []

    async def reconcile() -> None:
        passes.append(asyncio.get_running_loop().time())

    async def story(manager: Manager) -> None:
        await asyncio.sleep(3.5)
        assert len(passes) == 4

    scenario(story, Controller("members", reconcile, (), 1.0))
