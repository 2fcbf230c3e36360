"""Which host gets a node's session while the one that had it doesn't answer."""

import asyncio

import pytest

from stackd.base.errors import Unavailable
from stackd.engine.state.values.data_identity import AgentHost
from stackd.manager.dispatcher.duplicates import DuplicateGuard
from tests.support.builders.engine import ToyCluster


def is_accepted(cluster, boot, address):
    try:
        asyncio.run(DuplicateGuard(cluster.view, None, {}).check("node1", AgentHost(boot=boot, address=address, hostname="a")))
    except Unavailable:
        return False
    return True


@pytest.mark.parametrize(
    ("boot", "has_moved", "at_once"), [("second", False, True), ("first", True, True), ("second", True, False)]
)
def test_only_another_boot_at_another_address_waits_until_the_node_is_down(boot, has_moved, at_once):
    cluster = ToyCluster(nodes=1)
    cluster.describe_node(1, boot="first")
    address = "192.0.2.9" if has_moved else cluster.view.node_statuses.get("node1").address
    assert is_accepted(cluster, boot, address) == at_once
    cluster.crash(1)
    assert is_accepted(cluster, boot, address)
