"""The agent reports its certificate, and passes on the node configuration that it receives."""

from __future__ import annotations

import asyncio
import random
from typing import Any

from stackd.agent.agent import Agent
from stackd.agent.options import MembershipHooks
from stackd.api.agent.messages import FromAgent, FromManager, Heartbeat, Hello, LeaseRenewal, NodeConfig, Welcome
from stackd.api.rpc.stream import Stream, memory_pair
from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.state.values import NodeCertificate, Role
from tests.support.builders.agent import NODE, a_host
from tests.support.simulator.executor import FakeExecutor
from tests.support.simulator.loop import VirtualClock, run

FIRST = NodeCertificate(role=Role.WORKER, issuer="k1", until=Instant(1))
SECOND_ONE = NodeCertificate(role=Role.MANAGER, issuer="k1", until=Instant(2))


def test_agent_reports_certificate_changes_and_passes_on_the_node_config() -> None:
    async def main() -> None:
        host, clock = a_host(), VirtualClock()
        ends: list[Stream[FromAgent, FromManager]] = []
        received: list[NodeConfig] = []
        shown = [FIRST]

        async def connect() -> Stream[FromManager, FromAgent]:
            ours, theirs = memory_pair()
            ends.append(theirs)
            return ours

        agent = Agent(
            NODE,
            FakeExecutor(host, clock),
            connect,
            host.states,
            clock,
            random.Random(1),
            membership=MembershipHooks(certificate=lambda: shown[-1], on_config=received.append),
        )
        life = asyncio.create_task(agent.run())
        while not ends:
            await asyncio.sleep(0.1)
        hello: Any = await ends[0].receive()
        assert isinstance(hello, Hello)
        assert hello.certificate == FIRST
        config = NodeConfig(managers=("a:2377",), roots=b"r")
        await ends[0].send(Welcome(session="1", heartbeat_ns=Duration(SECOND), standing=config))
        assert await beat(ends[0]) is None
        shown.append(SECOND_ONE)
        assert await beat(ends[0]) == SECOND_ONE
        assert await beat(ends[0]) is None
        await ends[0].send(NodeConfig(renew_within_ns=Duration(0)))
        await asyncio.sleep(0.1)
        assert received == [config, NodeConfig(renew_within_ns=Duration(0))]
        life.cancel()
        await asyncio.wait([life])

    run(main())


async def beat(end: Stream[FromAgent, FromManager]) -> NodeCertificate | None:
    while True:
        message = await end.receive()
        if isinstance(message, Heartbeat):
            await end.send(LeaseRenewal(number=message.number))
            return message.certificate
