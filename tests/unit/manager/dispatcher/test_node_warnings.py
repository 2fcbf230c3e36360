"""Tests of node warnings and faults that agents report in heartbeats."""

from __future__ import annotations

import asyncio

import pytest

from stackd.api.agent.messages import Heartbeat
from stackd.api.rpc.stream import memory_pair
from stackd.base.time import HOUR, SECOND, Instant
from stackd.engine.admit.inputs import RegisterNode
from stackd.engine.state.values import NodeCondition
from stackd.manager.dispatcher.reports import node_warning
from tests.support.builders.manager import DispatcherHarness, a_hello
from tests.support.simulator.loop import run

NOON = Instant(1_800_000_000 * SECOND)


@pytest.mark.parametrize(
    ("off", "said"),
    [
        (0, ""),
        (-30 * SECOND, ""),
        (-90 * SECOND, "its clock is more than a minute behind the leader's"),
        (5 * HOUR, "its clock is more than an hour ahead of the leader's"),
    ],
)
def test_large_clock_skew_produces_a_node_warning(off: int, said: str) -> None:
    assert node_warning(Heartbeat(at=Instant(NOON + off)), lambda: NOON) == said


def test_heartbeat_without_a_timestamp_produces_no_clock_warning() -> None:
    assert node_warning(Heartbeat(remark="a stranger"), lambda: NOON) == "a stranger"


def test_node_fault_is_submitted_once_and_a_persistent_fault_on_every_heartbeat() -> None:
    async def main() -> None:
        harness = DispatcherHarness()
        agent, manager = memory_pair()

        def reported() -> list[tuple[str, bool]]:
            found = [one.trouble for one in harness.inputs if isinstance(one, RegisterNode) and one.trouble]
            return [(one.reason, one.lasting) for one in found]

        async def say(trouble: NodeCondition | None) -> None:
            await agent.send(Heartbeat(trouble=trouble))
            await asyncio.sleep(0.1)

        serving = asyncio.create_task(harness.dispatcher.serve(manager))
        await agent.send(a_hello())
        await asyncio.sleep(0.1)
        for _ in range(2):
            await say(NodeCondition(reason="away"))
        assert reported() == [("away", False)]
        for _ in range(2):
            await say(NodeCondition(reason="away", lasting=True))
        assert reported() == [("away", False), ("away", True), ("away", True)]
        await say(None)
        assert harness.inputs[-1].trouble is None
        serving.cancel()

    run(main())
