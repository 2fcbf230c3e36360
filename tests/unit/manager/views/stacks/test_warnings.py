"""Tests of the warning about services of one stack that cannot reach each other."""

from __future__ import annotations

from stackd.manager.views.stacks.warnings import warnings_of
from stackd.spec.stack import NetworkSpec, Placement
from tests.support.builders.engine import ToyCluster, on, settings
from tests.support.builders.network import a_network, a_spec_on

TOGETHER = on("node.hostname == host1")


def warned(network: NetworkSpec, placement: Placement | None = None) -> list[str]:
    """Return the warnings for two services that share a network in a two-node cluster."""
    cluster = ToyCluster(nodes=2)
    spec = a_spec_on(network.name, placement=placement or Placement())
    cluster.deploy(("web", spec, settings()), ("db", spec, settings()), objects={"networks": (network,)})
    cluster.settle()
    return [one.message for one in warnings_of(cluster.view, "shop")]


def test_services_on_different_nodes_without_an_overlay_produce_a_warning() -> None:
    (message,) = warned(a_network())
    assert "shop_db on " in message
    assert "; shop_web on " in message


def test_services_on_the_same_node_produce_no_reachability_warning() -> None:
    assert warned(a_network(), TOGETHER) == []


def test_bridge_network_produces_no_reachability_warning() -> None:
    assert warned(a_network(driver="bridge")) == []
