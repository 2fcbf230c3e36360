"""Tests of the prediction of a lost or drained node."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.cli.render.node_loss import node_loss_text
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.values import Role
from stackd.manager.deploy.plan_failures import node_loss
from stackd.spec.stack import ContainerSpec, Mount, MountType, Route, TaskSpec
from tests.support.builders.engine import ToyCluster, a_spec, settings

DATA = Mount(type=MountType.VOLUME, source="shop_data", target="/data")


def a_shop():
    """Return a cluster of three nodes with a database and a web service, and the node that has the database."""
    cluster = ToyCluster(nodes=3)
    web = replace(settings(3), routes=(Route(host="shop.example.com", port=80),))
    database = TaskSpec(container=ContainerSpec(image="postgres:16", mounts=(DATA,)))
    cluster.deploy(("db", database, settings()), ("web", a_spec("web:1"), web), stack="shop")
    cluster.rounds(10)
    node = cluster.view.copies_of("shop_data")[0].node_id
    for one in list(cluster.view.nodes.values()):
        cluster.put(replace(one, role=Role.WORKER if one.id == node else Role.MANAGER))
    return cluster, node


def test_node_loss_lists_a_pinned_service_its_volume_and_the_only_entry_node() -> None:
    cluster, node = a_shop()
    cluster.put(replace(cluster.view.nodes[node], labels=((ENTRY_LABEL, "on"),)))
    loss = node_loss(cluster.store.fork(), node)
    assert [(one.service, one.running, one.wanted) for one in loss.services] == [("shop_db", 0, 1)]
    text = node_loss_text(loss, cluster.now)
    assert "volume shop_data: no backup" in text
    assert "no host name would be served" in text
    assert not loss.quorum


def test_nothing_is_rescheduled_after_the_loss_of_one_of_two_managers() -> None:
    cluster, worker = a_shop()
    loss = node_loss(cluster.store.fork(), next(one for one in cluster.view.nodes if one != worker))
    assert loss.quorum.startswith("1 of 2 managers would be left")
    assert [(one.service, "quorum" in one.reason) for one in loss.services] == [("shop_web", True)]


def test_a_drain_loses_no_data_but_stops_a_pinned_service() -> None:
    cluster, node = a_shop()
    loss = node_loss(cluster.store.fork(), node, drain=True)
    assert ([(one.service, "drained" in one.reason) for one in loss.services], loss.volumes) == ([("shop_db", True)], ())
