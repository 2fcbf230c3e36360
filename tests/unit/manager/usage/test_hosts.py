"""Tests of the leader's measurement of the hosts."""

import asyncio
from types import SimpleNamespace

from stackd.api.agent.usage import HostUsageReport
from stackd.base.errors import Unavailable
from stackd.manager.usage.hosts import REUSE_SECONDS, HostUsage
from tests.support.builders.engine import ToyCluster
from tests.support.simulator.loop import run


def test_viewers_share_a_measurement_which_leaves_out_silent_nodes():
    requests = []

    async def ask(query, request, seconds):
        requests.append(request)
        await asyncio.sleep(1)
        return HostUsageReport(busy_share=len(requests) / 10, used_memory_bytes=5)

    def session_of(node_id):
        if node_id == "node2":
            raise Unavailable("manager.node.silent", "the node does not respond")
        return SimpleNamespace(queries=SimpleNamespace(ask=ask))

    async def watch():
        cluster = ToyCluster(nodes=2, checked=False)
        usage = HostUsage(cluster, session_of)
        together = await asyncio.gather(usage.current(), usage.current())
        await asyncio.sleep(REUSE_SECONDS)
        return [*together, await usage.current()]

    seen = [{host.node_id: host.busy_share for host in hosts} for hosts in run(watch())]
    assert seen == [{"node1": 0.1}, {"node1": 0.1}, {"node1": 0.2}]
