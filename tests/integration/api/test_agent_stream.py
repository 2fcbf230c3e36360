"""The agent's stream over a real gRPC call on a unix socket."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import grpc.aio
import pytest

from stackd.api.agent.messages import FromAgent, FromManager, Heartbeat
from stackd.api.rpc.stream import Stream, StreamClosed
from stackd.api.transport.agent_stream import ClientStream, dispatcher_handlers, open_session
from stackd.base.errors import Unavailable
from tests.support.contracts.stream_contract import WAIT_SECONDS, Pair, StreamContract


@asynccontextmanager
async def a_session(path: Path) -> AsyncIterator[Pair]:
    """Open one agent session and yield both ends. The manager's handler runs until the block ends."""
    arrived: asyncio.Queue[Stream[FromAgent, FromManager]] = asyncio.Queue()
    done = asyncio.Event()

    async def serve(stream: Stream[FromAgent, FromManager], _peer: str) -> None:
        await arrived.put(_EndsWhenClosed(stream, done))
        await done.wait()

    server = grpc.aio.server()
    server.add_generic_rpc_handlers((dispatcher_handlers(serve),))
    server.add_insecure_port(f"unix:{path}")
    await server.start()
    channel = grpc.aio.insecure_channel(f"unix:{path}")
    try:
        async with asyncio.TaskGroup() as group:
            opening = group.create_task(open_session(channel))
            manager = await arrived.get()
            agent = await opening
        yield agent, manager
        await manager.close()
        await agent.close()
    finally:
        done.set()
        await channel.close()
        await server.stop(0)


class _EndsWhenClosed:
    """A wrapper for the manager's end whose handler returns on `close`, as in a real session."""

    def __init__(self, stream: Stream[FromAgent, FromManager], done: asyncio.Event) -> None:
        self.receive = stream.receive
        self.send = stream.send
        self._stream = stream
        self._done = done

    async def close(self) -> None:
        await self._stream.close()
        self._done.set()


class TestGrpcStream(StreamContract):
    @pytest.fixture(autouse=True)
    def _socket(self, tmp_path: Path) -> None:
        self.path = tmp_path / "s"

    def pair(self) -> AbstractAsyncContextManager[Pair]:
        return a_session(self.path)


def test_cancelling_one_sender_keeps_the_grpc_stream_usable(tmp_path: Path) -> None:
    async def run() -> None:
        async with a_session(tmp_path / "s") as (agent, manager):
            for turns in range(6):
                sending = asyncio.create_task(agent.send(Heartbeat()))
                for _ in range(turns):
                    await asyncio.sleep(0)
                sending.cancel()
                await asyncio.wait([sending])
                await agent.send(Heartbeat())
                assert await manager.receive() == Heartbeat()

    asyncio.run(asyncio.wait_for(run(), WAIT_SECONDS))


def test_write_failure_after_the_sender_is_cancelled_is_not_logged_as_unhandled() -> None:
    class Call:
        async def write(self, _payload: bytes) -> None:
            await broken.wait()
            raise asyncio.InvalidStateError("the call is over")

    async def run() -> None:
        stream = ClientStream(Call())
        sending = asyncio.create_task(stream.send(Heartbeat()))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        sending.cancel()
        await asyncio.wait([sending])
        broken.set()
        await asyncio.sleep(0.01)
        del sending, stream
        gc.collect()
        await asyncio.sleep(0)

    broken, bugs = asyncio.Event(), []
    with asyncio.Runner() as runner:
        runner.get_loop().set_exception_handler(lambda _loop, context: bugs.append(context))
        runner.run(run())
    assert bugs == []


def test_agent_stream_closes_when_the_manager_stops(tmp_path: Path) -> None:
    async def run() -> None:
        async def serve(stream: Stream[FromAgent, FromManager], _peer: str) -> None:
            await stream.receive()
            await asyncio.Event().wait()

        server = grpc.aio.server()
        server.add_generic_rpc_handlers((dispatcher_handlers(serve),))
        server.add_insecure_port(f"unix:{tmp_path}/s")
        await server.start()
        async with grpc.aio.insecure_channel(f"unix:{tmp_path}/s") as channel:
            agent = await open_session(channel)
            await agent.send(Heartbeat())
            await server.stop(0)
            with pytest.raises(StreamClosed):
                await agent.receive()
            await agent.close()

    asyncio.run(asyncio.wait_for(run(), WAIT_SECONDS))


def test_open_session_raises_unavailable_without_a_manager(tmp_path: Path) -> None:
    async def run() -> None:
        async with grpc.aio.insecure_channel(f"unix:{tmp_path}/nobody") as channel:
            with pytest.raises(Unavailable) as caught:
                await open_session(channel)
        assert caught.value.code == "api.manager.unreachable"

    asyncio.run(asyncio.wait_for(run(), WAIT_SECONDS))
