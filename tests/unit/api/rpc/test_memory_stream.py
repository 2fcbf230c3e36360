"""Tests of the in-memory agent stream."""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager

import pytest

from stackd.api.agent.messages import Heartbeat
from stackd.api.rpc.stream import QUEUE_LIMIT, memory_pair
from tests.support.contracts.stream_contract import Pair, StreamContract, closing


class TestMemoryStream(StreamContract):
    def pair(self) -> AbstractAsyncContextManager[Pair]:
        return closing(*memory_pair())


def test_memory_stream_blocks_the_sender_when_its_queue_is_full() -> None:
    async def run() -> None:
        agent, manager = memory_pair()
        for _ in range(QUEUE_LIMIT):
            await agent.send(Heartbeat())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await agent.send(Heartbeat())
        await manager.receive()
        await agent.send(Heartbeat())

    asyncio.run(run())
