"""`plan --without` and the forecast of a drain know what a mirror does."""

from msgspec.structs import replace

from stackd.engine.state.values import Role
from stackd.manager.deploy.plan_failures import loss_report, node_loss
from stackd.manager.views.mirrors.listing import mirror_views
from stackd.manager.views.nodes.listing import node_view
from stackd.manager.views.volumes.leaving import plan_leave
from tests.support.builders.mirror_files import FileCluster, a_mirrored_shop, shop


def costs(cluster):
    return [(node.node, cost) for node in loss_report(cluster.store.fork()).nodes for cost in node.costs]


def test_a_whole_mirror_survives_either_node():
    cluster = a_mirrored_shop()
    primary, secondary = (node_loss(cluster.store.fork(), node_id) for node_id in ("node1", "node2"))
    assert (primary.services, primary.volumes) == ((), ())
    assert primary.mirrors == ("the mirror of shop_data fails over to host2, and loses no confirmed write",)
    assert secondary.mirrors[0].startswith("the mirror of shop_data goes on alone on host1")
    assert costs(cluster) == []
    assert plan_leave(cluster.view, "node1", is_forced=False).warnings == ()


def test_a_drain_switches_over_and_stops_no_database():
    drain = node_loss(a_mirrored_shop().store.fork(), "node1", drain=True)
    assert (drain.services, drain.databases) == ((), ())
    assert drain.mirrors == ("the mirror of shop_data switches over to host2, which restarts shop_db",)


def test_a_mirror_that_is_catching_up_does_not_survive_its_primary():
    cluster = FileCluster()
    cluster.apply(shop("1GiB"))
    cluster.drbd.cut_off.add("node2")
    cluster.settle()
    loss = node_loss(cluster.store.fork(), "node1")
    assert [short.service for short in loss.services] == ["shop_db"]
    assert [volume.name for volume in loss.volumes] == ["shop_data"]
    assert node_loss(cluster.store.fork(), "node1", drain=True).databases == ("shop_db.1",)
    ((node, cost),) = costs(cluster)
    assert (node, cost.remedy) == ("host1", "its mirror is alone: wait until it is whole")


def test_a_second_copy_on_a_drained_node_saves_the_data_but_not_the_service():
    cluster = a_mirrored_shop()
    cluster.drain(2)
    cluster.rounds(5)
    assert [(node, cost.kind) for node, cost in costs(cluster)] == [("host1", "placement")]
    assert node_loss(cluster.store.fork(), "node1", drain=True).databases == ("shop_db.1",)


def test_without_a_quorum_the_loss_of_the_second_copy_stops_the_writes():
    cluster = a_mirrored_shop()
    cluster.put(replace(cluster.view.nodes["node3"], role=Role.WORKER))
    assert "takes none on host1 until there is a quorum again" in node_loss(cluster.store.fork(), "node2").mirrors[0]


def test_the_key_is_offered_only_where_it_is_allowed_and_then_ends_the_cost():
    cluster = FileCluster()
    cluster.apply(shop())
    cluster.settle()
    ((_, cost),) = costs(cluster)
    assert cost.remedy.endswith("to lose no write, set `x-stackd: {volumes: {mirror: 10GiB}}`")
    assert "mirror: 10GiB" in node_loss(cluster.store.fork(), "node1", drain=True).mirrors[0]
    cluster.apply(shop("10GiB"))
    cluster.until_whole("shop_data")
    assert costs(cluster) == []

    cluster = FileCluster()
    cluster.apply(shop(volumes=["data:/var/lib/postgresql/data", "/srv/dumps:/dumps"]))
    cluster.settle()
    assert costs(cluster)
    assert not any("mirror" in cost.remedy for _, cost in costs(cluster))


def test_a_drain_says_that_it_waits_for_a_copy_that_is_catching_up():
    cluster = a_mirrored_shop()
    cluster.lose(2)
    cluster.rounds(10)
    cluster.join(2)
    cluster.until(lambda: mirror_views(cluster.view)[0].can_switch)
    drain = node_loss(cluster.store.fork(), "node1", drain=True)
    assert (drain.services, drain.databases) == ((), ())
    assert "switches over to host2 once it has caught up" in drain.mirrors[0]
    cluster.drain(1)
    assert node_view(cluster.view, cluster.view.nodes["node1"], leader="").awaited_mirrors == ("the mirror of shop_data",)
