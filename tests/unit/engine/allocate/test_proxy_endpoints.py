"""Tests of proxy endpoints, which ingress nodes get only on the networks of services with routes."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.base.records import pairs
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.spec.stack import Route
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.network import FRONT, a_spec_on, addresses_in_use, status_of

ROUTED = settings(2, routes=(Route(host="app.test", port=80),))


def set_ingress_label(cluster: ToyCluster, number: int, value: str = "on") -> None:
    cluster.submit(UpdateNode(id=NodeId(f"node{number}"), labels=pairs({ENTRY_LABEL: value}), principal=TEST_USER))


def nodes_with_proxy_endpoint(cluster: ToyCluster) -> list[str]:
    return [endpoint.node_id for endpoint in status_of(cluster.view, "shop_front").doorways]


def test_each_ingress_node_gets_a_unique_proxy_address() -> None:
    cluster = ToyCluster(3)
    cluster.deploy(("web", a_spec_on("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    assert nodes_with_proxy_endpoint(cluster) == []
    set_ingress_label(cluster, 1)
    set_ingress_label(cluster, 2)
    assert nodes_with_proxy_endpoint(cluster) == ["node1", "node2"]
    cluster.settle()
    status = status_of(cluster.view, "shop_front")
    own = [f"{status.id} {endpoint.attachment.v4}" for endpoint in status.doorways]
    assert len({*own, *addresses_in_use(cluster.view)}) == 2 + 2 + 1  # two ingress nodes, two tasks and the virtual IP


def test_ingress_proxy_address_is_released_when_ingress_is_disabled_or_the_node_removed() -> None:
    cluster = ToyCluster(3)
    set_ingress_label(cluster, 1)
    set_ingress_label(cluster, 2)
    cluster.deploy(("web", a_spec_on("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    assert nodes_with_proxy_endpoint(cluster) == ["node1", "node2"]
    set_ingress_label(cluster, 1, "off")
    assert nodes_with_proxy_endpoint(cluster) == ["node2"]
    cluster.remove_node(2)
    assert nodes_with_proxy_endpoint(cluster) == []


def test_ingress_proxy_gets_no_address_on_the_network_of_a_service_without_http_routes() -> None:
    cluster = ToyCluster(2)
    set_ingress_label(cluster, 1)
    cluster.deploy(("web", a_spec_on("shop_front"), settings()), objects={"networks": (FRONT,)})
    assert nodes_with_proxy_endpoint(cluster) == []


def test_ingress_proxy_addresses_do_not_keep_an_unused_network_alive() -> None:
    cluster = ToyCluster(1)
    set_ingress_label(cluster, 1)
    cluster.deploy(("web", a_spec_on("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    cluster.settle()
    for image in ("v2", "v3"):  # the previous version is still a rollback target
        cluster.deploy(("web", a_spec_on(image=image), settings()))
        cluster.settle()
    cluster.rounds(10)
    assert list(cluster.view.network_statuses.values()) == []


def test_ingress_proxy_addresses_survive_a_snapshot_restore() -> None:
    cluster = ToyCluster(1)
    set_ingress_label(cluster, 1)
    cluster.deploy(("web", a_spec_on("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    cluster.restore()
    assert nodes_with_proxy_endpoint(cluster) == ["node1"]


def test_a_new_ingress_node_reaches_a_renamed_service_that_still_serves():
    cluster = ToyCluster(2)
    set_ingress_label(cluster, 1)
    cluster.deploy(("web", a_spec_on("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    cluster.settle()
    cluster.deploy(("site", a_spec(BAD), ROUTED))
    set_ingress_label(cluster, 2)
    assert nodes_with_proxy_endpoint(cluster) == ["node1", "node2"]
