"""A node that can't join the routing mesh runs without it."""

import asyncio

from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.net.kernel import nftables

UNKNOWN_PROTOCOL = 99


def test_kernel_without_netfilter_is_reported_once_and_does_not_stop_the_node(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(nftables, "NETLINK_NETFILTER", UNKNOWN_PROTOCOL)
    caplog.set_level("INFO", "stackd.agent.routing_mesh")
    node = RoutingMeshNode(tmp_path)
    asyncio.run(node.open(lambda _: False))
    asyncio.run(node.retry())
    assert caplog.text.count("cannot reach the kernel's nftables") == 1
