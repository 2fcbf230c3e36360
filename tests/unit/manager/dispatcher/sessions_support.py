"""Runs a dispatcher in virtual time, for a test that acts as the agent."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from stackd.api.agent.messages import Assignments, Heartbeat, Welcome
from stackd.api.rpc.stream import memory_pair
from tests.support.builders.manager import (
    NODE,
    DispatcherHarness,
    a_hello,
    a_service,
    a_spec,
    a_spec_row,
    a_task,
    a_task_status,
)
from tests.support.simulator.loop import run

ROWS = (a_service(), a_spec_row(a_spec()), a_task(), a_task_status())


class AgentEnd:
    """An agent's side of one session."""

    def __init__(self, stream: Any) -> None:
        self.stream = stream

    async def open(self, node: str = NODE) -> Assignments:
        """Send Hello and return the complete assignments."""
        await self.stream.send(a_hello(node))
        assert isinstance(await self.stream.receive(), Welcome)
        complete = await self.next()
        assert isinstance(complete, Assignments)
        assert complete.complete
        return complete

    async def next(self) -> Any:
        async with asyncio.timeout(1):
            return await self.stream.receive()

    async def nothing_comes(self) -> None:
        with pytest.raises(TimeoutError):
            await self.next()

    async def stay_alive(self) -> None:
        while True:
            await asyncio.sleep(5)
            await self.stream.send(Heartbeat())


@asynccontextmanager
async def dispatching(*rows: Any) -> AsyncIterator[tuple[DispatcherHarness, Callable[[], AgentEnd]]]:
    """Run a dispatcher, and yield its harness and a function that opens a new agent connection."""
    harness = DispatcherHarness(*rows)
    assert harness.dispatcher is not None
    dispatcher = harness.dispatcher
    async with asyncio.TaskGroup() as group:
        parts = [group.create_task(dispatcher.run())]

        def connect() -> AgentEnd:
            agent, manager = memory_pair()
            parts.append(group.create_task(dispatcher.serve(manager)))
            return AgentEnd(agent)

        yield harness, connect
        for part in parts:
            part.cancel()


def scenario(main: Callable[[DispatcherHarness, Callable[[], AgentEnd]], Awaitable[None]], *rows: Any) -> None:
    async def whole() -> None:
        async with dispatching(*rows) as (harness, connect):
            await main(harness, connect)

    run(whole())
