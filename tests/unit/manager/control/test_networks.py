"""Tests of the faults reported for networks that are missing on a node."""

from __future__ import annotations

import asyncio
from typing import cast

import pytest

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.api.agent.networks import NetworkReport
from stackd.api.control.service import NameRequest
from stackd.api.rpc.method import Caller
from stackd.base.ids import NetworkId, NodeId
from stackd.base.records import encode
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.store import Store, Transaction
from stackd.engine.state.values import SYSTEM, NodeDescription, NodeState
from stackd.manager.control import networks
from stackd.manager.control.networks import NetworkHandlers
from stackd.manager.dispatcher.session import AgentSession
from stackd.net.desired_state import DesiredNetwork, DesiredNetworks
from tests.support.builders.manager import NOW

FRONT = NetworkId("front")


class FakeSession:
    """Fake agent session whose node should have one network but reports none."""

    def __init__(self) -> None:
        self.routing = self.queries = self

    def desired_networks(self) -> DesiredNetworks:
        return {FRONT: DesiredNetwork(id=FRONT, name="shop_front")}

    async def ask(self, query, request) -> NetworkReport:
        return NetworkReport(networks=())


@pytest.mark.parametrize(
    ("executor", "words", "faults"),
    [
        ("process", (CLUSTER_NETWORKS_FEATURE,), [("the network is missing",)]),
        ("docker", (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE), [("the network is missing",)]),
        ("docker", (CLUSTER_NETWORKS_FEATURE,), []),  # managed by Docker Engine
    ],
)
def test_network_missing_on_a_node_is_reported_unless_docker_engine_manages_it(
    executor: str, words: tuple[str, ...], faults: list[tuple[str, ...]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(networks, "RECHECK_SECONDS", 0)
    store = Store()
    description = NodeDescription(hostname="node1", executors=(executor,), features=words)
    node = NodeStatus(id=NodeId("n1"), state=NodeState.READY, at=NOW, address="192.0.2.1", description=description)
    store.apply(1, encode(Transaction(now=NOW, puts=(node,))))
    handlers = NetworkHandlers(lambda: store.view, lambda _node: cast(AgentSession, FakeSession()))
    found = asyncio.run(handlers.network_nodes(NameRequest(name=""), Caller(principal=SYSTEM))).items
    assert [one.faults for one in found] == faults
