"""The URL of a published port names an address at which the port answers."""

from __future__ import annotations

import pytest

from stackd.base.ids import NodeId
from stackd.engine.state.nodes.features import CLUSTER_NETWORKS_FEATURE
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import NodeDescription, NodeState
from stackd.manager.views.routes.port_hosts import port_authority
from stackd.spec.stack import Port
from tests.support.builders.manager import NOW

V6 = "2001:db8::1"


@pytest.mark.parametrize(
    ("executor", "address", "own", "host_ip", "expected"),
    [
        ("process", "10.0.0.1", f"10.0.0.1,{V6}", "", "10.0.0.1"),
        ("process", "node.test", "10.0.0.1", "", "node.test"),
        ("process", "", "", "", "localhost"),
        ("process", V6, f"10.0.0.1,11.0.0.1,{V6}", "", "11.0.0.1"),
        ("process", V6, V6, "", "127.0.0.1"),
        ("process", V6, V6, "::", f"[{V6}]"),
        ("process", "10.0.0.1", f"10.0.0.1,{V6}", "::", f"[{V6}]"),
        ("process", "10.0.0.1", "10.0.0.1", "::1", "[::1]"),
        ("docker", V6, f"10.0.0.1,{V6}", "", f"[{V6}]"),
        ("docker", V6, f"10.0.0.1,{V6}", "0.0.0.0", "10.0.0.1"),
    ],
)
def test_a_url_has_an_ip_version_that_its_port_serves(
    executor: str, address: str, own: str, host_ip: str, expected: str
) -> None:
    description = NodeDescription(hostname="n1", executors=(executor,), features=(CLUSTER_NETWORKS_FEATURE, f"addresses={own}"))
    node = NodeStatus(id=NodeId("n1"), state=NodeState.READY, at=NOW, address=address, description=description)
    assert port_authority(node, Port(target=80, published=8080, host_ip=host_ip)) == f"{expected}:8080"
