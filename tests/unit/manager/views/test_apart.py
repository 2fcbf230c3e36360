"""Services of one stack that can't reach each other are a warning, and those that can are none."""

from __future__ import annotations

from stackd.manager.views.warnings import warnings_of
from stackd.spec.stack import NetworkSpec, Placement
from tests.support.builders.engine import ToyCluster, on, settings
from tests.support.builders.network import a_network, joining

TOGETHER = on("node.hostname == host1")


def warned(network: NetworkSpec, placement: Placement | None = None) -> list[str]:
    """What is said of two services in one network, which two nodes run."""
    cluster = ToyCluster(nodes=2)
    spec = joining(network.name, placement=placement or Placement())
    cluster.deploy(("web", spec, settings()), ("db", spec, settings()), objects={"networks": (network,)})
    cluster.settle()
    return [one.message for one in warnings_of(cluster.view, "shop")]


def test_services_that_share_a_network_and_run_on_different_nodes_are_a_warning() -> None:
    (message,) = warned(a_network())
    assert "shop_db on " in message
    assert "; shop_web on " in message


def test_services_on_the_same_nodes_are_none() -> None:
    assert warned(a_network(), TOGETHER) == []


def test_a_network_that_is_meant_for_one_node_is_none() -> None:
    assert warned(a_network(driver="bridge")) == []
