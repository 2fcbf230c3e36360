"""Entry nodes have an address on the networks of services that host names lead to, and on no other."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.base.records import pairs
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.spec.stack import Route
from tests.support.builders.engine import SOMEBODY, ToyCluster, settings
from tests.support.builders.network import FRONT, addresses_in_use, joining, status_of

ROUTED = settings(2, routes=(Route(host="app.test", port=80),))


def set_entry(cluster: ToyCluster, number: int, value: str = "on") -> None:
    cluster.submit(UpdateNode(id=NodeId(f"node{number}"), labels=pairs({ENTRY_LABEL: value}), principal=SOMEBODY))


def entries_on(cluster: ToyCluster) -> list[str]:
    return [doorway.node_id for doorway in status_of(cluster.view, "shop_front").doorways]


def test_an_entry_node_gets_an_address_that_nobody_else_has() -> None:
    cluster = ToyCluster(3)
    cluster.deploy(("web", joining("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    assert entries_on(cluster) == []
    set_entry(cluster, 1)
    set_entry(cluster, 2)
    assert entries_on(cluster) == ["node1", "node2"]
    cluster.settle()
    status = status_of(cluster.view, "shop_front")
    own = [f"{status.id} {doorway.attachment.v4}" for doorway in status.doorways]
    assert len({*own, *addresses_in_use(cluster.view)}) == 2 + 2 + 1  # two entry nodes, two tasks, the virtual address


def test_it_is_taken_back_when_the_node_is_no_entry_node_or_is_gone() -> None:
    cluster = ToyCluster(3)
    set_entry(cluster, 1)
    set_entry(cluster, 2)
    cluster.deploy(("web", joining("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    assert entries_on(cluster) == ["node1", "node2"]
    set_entry(cluster, 1, "off")
    assert entries_on(cluster) == ["node2"]
    cluster.remove_node(2)
    assert entries_on(cluster) == []


def test_services_without_a_name_have_no_entry_on_their_network() -> None:
    cluster = ToyCluster(2)
    set_entry(cluster, 1)
    cluster.deploy(("web", joining("shop_front"), settings()), objects={"networks": (FRONT,)})
    assert entries_on(cluster) == []


def test_a_network_goes_with_its_last_task_though_entry_nodes_are_on_it() -> None:
    cluster = ToyCluster(1)
    set_entry(cluster, 1)
    cluster.deploy(("web", joining("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    cluster.settle()
    for image in ("v2", "v3"):  # the version before may still be gone back to
        cluster.deploy(("web", joining(image=image), settings()))
        cluster.settle()
    cluster.rounds(10)
    assert list(cluster.view.network_statuses.values()) == []


def test_a_snapshot_tells_the_same_addresses() -> None:
    cluster = ToyCluster(1)
    set_entry(cluster, 1)
    cluster.deploy(("web", joining("shop_front"), ROUTED), objects={"networks": (FRONT,)})
    cluster.restore()
    assert entries_on(cluster) == ["node1"]
