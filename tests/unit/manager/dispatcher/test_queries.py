"""Queries from the leader to a node: their encoding, the pairing of responses, and every way in which one ends."""

import asyncio
import random
from contextlib import asynccontextmanager

import msgspec
import pytest

from stackd import __version__
from stackd.agent.agent import Agent
from stackd.agent.session.queries import QueryHandlers
from stackd.api.agent.layers import KEEPS_LAYERS_FEATURE, LayersReleased, ReleaseLayersRequest
from stackd.api.agent.messages import NETWORK_STATUS, QUERIES, RELEASE_LAYERS, USAGE, FromAgent, FromManager, Heartbeat, Hello
from stackd.api.agent.networks import NetworkReport, NetworkStatusRequest
from stackd.api.agent.query import query_handlers
from stackd.api.agent.swarm_migration import SwarmMigrationRequest
from stackd.api.agent.usage import UsageReport, UsageRequest
from stackd.api.control.swarm_migration import SwarmRequest
from stackd.api.rpc import codec
from stackd.api.rpc.stream import memory_pair
from stackd.base.errors import StackdError, Unavailable
from stackd.engine.state.values import NodeDescription
from tests.support.builders.agent import a_host, until
from tests.support.builders.manager import NODE, DispatcherHarness
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.loop import VirtualClock, run


@asynccontextmanager
async def connected():
    """Yield the leader's queries to a node, and the node's end of the stream."""
    dispatcher = DispatcherHarness().dispatcher
    agent, manager = memory_pair()
    serving = asyncio.create_task(dispatcher.serve(manager))
    await agent.send(Hello(node_id=NODE, description=NodeDescription(hostname=NODE), version=__version__))
    _welcome, _assignments = await agent.receive(), await agent.receive()
    yield dispatcher.session(NODE).queries, agent
    await dispatcher.stop()
    await serving


def test_every_query_has_a_handler():
    assert set(query_handlers(QueryHandlers)) == {query.request for query in QUERIES}


@pytest.mark.parametrize(
    ("message", "union", "released"),
    [
        (UsageRequest(request=7), FromManager, ["usage-request", 7]),
        (UsageReport(request=7, at_ns=9, tasks=()), FromAgent, ["usage-report", 7, 9, []]),
        (NetworkStatusRequest(request=7), FromManager, ["network-question", 7]),
        (NetworkReport(request=7, networks=()), FromAgent, ["network-report", 7, []]),
    ],
)
def test_inherited_id_is_encoded_first_as_in_the_releases(message, union, released):
    assert codec.encode(message) == msgspec.msgpack.encode(released)
    assert codec.decode(codec.encode(message), union) == message


def test_response_that_lacks_a_field_is_malformed():
    with pytest.raises(StackdError) as raised:
        codec.decode(msgspec.msgpack.encode(["network-report", 7]), FromAgent)
    assert raised.value.code == "api.message.malformed"


def test_response_reaches_the_query_with_its_type_and_id():
    async def main():
        async with connected() as (queries, agent):
            asking = asyncio.gather(queries.ask(USAGE, UsageRequest()), queries.ask(USAGE, UsageRequest()))
            first, second = await agent.receive(), await agent.receive()
            await agent.send(NetworkReport(request=first.request, networks=()))
            await agent.send(UsageReport(request=second.request, at_ns=20, tasks=()))
            await agent.send(UsageReport(request=first.request, at_ns=10, tasks=()))
            assert [report.at_ns for report in await asking] == [10, 20]

    run(main())


def test_late_response_does_not_answer_the_next_query():
    async def main():
        async with connected() as (queries, agent):
            with pytest.raises(Unavailable, match="does not respond"):
                await queries.ask(USAGE, UsageRequest())
            asking = asyncio.create_task(queries.ask(USAGE, UsageRequest()))
            for at_ns in (10, 20):
                await agent.send(UsageReport(request=(await agent.receive()).request, at_ns=at_ns, tasks=()))
            assert (await asking).at_ns == 20

    run(main())


def test_query_fails_when_the_agent_disconnects():
    async def main():
        async with connected() as (queries, agent):
            asking = asyncio.create_task(queries.ask(USAGE, UsageRequest()))
            await agent.receive()
            await agent.close()
            with pytest.raises(Unavailable, match="was lost"):
                await asking

    run(main())


def test_query_is_not_sent_until_the_agent_advertises_its_feature():
    request = ReleaseLayersRequest(names=())

    async def main():
        async with connected() as (queries, agent):
            with pytest.raises(Unavailable, match="does not support"):
                await queries.ask(RELEASE_LAYERS, request)
            await agent.send(Heartbeat(number=3, description=NodeDescription(hostname=NODE, features=(KEEPS_LAYERS_FEATURE,))))
            assert (await agent.receive()).number == 3
            asking = asyncio.create_task(queries.ask(RELEASE_LAYERS, request))
            response = LayersReleased(request=(await agent.receive()).request)
            await agent.send(response)
            assert await asking == response

    run(main())


def test_real_agent_answers_a_query():
    async def main():
        dispatcher, host, clock = DispatcherHarness().dispatcher, a_host(), VirtualClock()

        async def connect():
            ours, theirs = memory_pair()
            group.create_task(dispatcher.serve(theirs))
            return ours

        async with asyncio.TaskGroup() as group:
            running = group.create_task(
                Agent(NODE, FakeExecutor(host, clock), connect, host.states, clock, random.Random(1)).run()
            )
            await until(lambda: dispatcher.agents)
            report = await dispatcher.session(NODE).queries.ask(NETWORK_STATUS, NetworkStatusRequest())
            assert report == NetworkReport(request=1, networks=())
            running.cancel()

    run(main())


def test_swarm_step_on_a_node_without_docker_returns_its_error():
    async def main():
        handlers = QueryHandlers(FakeExecutor(a_host(), VirtualClock()), None, None)
        response = await handlers.answer(SwarmMigrationRequest(request=4, asked=SwarmRequest(step="look", stacks=())))
        assert (response.request, response.code) == (4, "agent.executor.other")

    run(main())
