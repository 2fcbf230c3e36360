"""New subnets avoid the routes of all nodes."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import CreateNetwork, RegisterNode, UpdateCluster
from stackd.engine.allocate.networks import hidden_routes
from stackd.engine.state.model import Node
from stackd.engine.state.nodes.host_routes import MAX_ROUTES, reported_routes, routes_feature
from stackd.engine.state.values import NodeDescription, Role
from tests.support.builders.engine import TEST_USER, ToyCluster
from tests.support.builders.network import a_network, status_of


def cluster_with(*routes: str) -> ToyCluster:
    """Return a cluster with one node for each route."""
    cluster = ToyCluster()
    for number, route in enumerate(routes):
        id = NodeId(f"routed{number}")
        description = NodeDescription(hostname=id, features=(routes_feature([IPv4Network(route)]),))
        node = Node(id=id, role=Role.WORKER, created_at=cluster.view.now)
        cluster.submit(RegisterNode(id=id, description=description, node=node))
    return cluster


def subnet_of_new_network(cluster: ToyCluster, **settings: str) -> str:
    cluster.submit(CreateNetwork(spec=a_network("new", **settings), principal=TEST_USER))
    return status_of(cluster.view, "new").pools[0].subnet


@pytest.mark.parametrize(
    ("routes", "subnet"),
    [
        (["10.0.0.0/24"], "10.0.16.0/20"),
        (["10.0.0.0/16", "10.1.3.4/32"], "10.1.16.0/20"),
        (["10.0.0.0/8", "172.16.0.0/16"], "172.17.0.0/20"),
        (["0.0.0.0/0", "0.0.0.0/1"], "10.0.0.0/20"),
    ],
)
def test_new_subnet_avoids_the_routes_of_all_nodes(routes: list[str], subnet: str) -> None:
    cluster = cluster_with(*routes)
    assert subnet_of_new_network(cluster) == subnet
    assert list(hidden_routes(cluster.view)) == []


def test_subnet_comes_from_a_user_chosen_pool_even_if_it_overlaps_a_host_route_and_the_overlap_is_reported() -> None:
    cluster = cluster_with("10.0.0.0/8")
    cluster.submit(UpdateCluster(principal=TEST_USER, address_pools=("10.64.0.0/12",)))
    assert subnet_of_new_network(cluster) == "10.64.0.0/20"
    assert [(one.name, node) for one, _, node, _ in hidden_routes(cluster.view)] == [("new", "routed0")]


def test_explicit_subnet_may_overlap_a_route() -> None:
    cluster = cluster_with("10.0.0.0/16")
    assert subnet_of_new_network(cluster, subnet="10.0.5.0/24") == "10.0.5.0/24"
    assert list(hidden_routes(cluster.view)) == []


def test_many_host_routes_are_merged_into_wider_ones_and_invalid_ones_are_ignored() -> None:
    routes = [IPv4Network(f"10.{number % 4}.{number // 2}.0/28") for number in range(400)]
    reported = reported_routes(NodeDescription(hostname="a", features=(routes_feature(routes),)))
    assert len(reported) <= MAX_ROUTES
    assert all(any(route.subnet_of(wide) for wide in reported) for route in routes)
    assert reported_routes(NodeDescription(hostname="a", features=("routes=x,,0.0.0.0/0,10.0.0.1/8",))) == ()
