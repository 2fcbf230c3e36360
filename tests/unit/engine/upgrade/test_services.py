"""Tests of the conversion of services, their volumes, and the cluster's settings for them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.levels import OLDEST_LEVEL
from stackd.base.records import encode
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import CreateService, RemoveStack, RollbackService
from stackd.engine.slots.volumes.data_guard import may_replica_return
from stackd.engine.state.services.executor_choice import PER_NODE
from stackd.engine.state.status import Holder
from stackd.engine.state.store import Transaction
from stackd.engine.state.values import SYSTEM
from stackd.spec.stack import ContainerSpec, Mount, MountType
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, settings
from tests.unit.engine.schedule import host_ties_support as host_ties
from tests.unit.engine.services import default_executor_support as executors
from tests.unit.engine.upgrade.old_records_support import age, upgrade
from tests.unit.engine.volumes.data_writers_support import a_site, first_spec


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ((executors.PROCESS,), "process"),
        ((executors.DOCKER,), "container"),
        ((executors.PROCESS, executors.DOCKER), PER_NODE),
    ],
)
def test_service_without_a_stored_executor_keeps_running_as_it_does(nodes, expected):
    cluster = executors.a_cluster(*nodes)
    executors.deploy(cluster, owner=executors.ANN, replicas=2)
    cluster.settle()
    tasks = cluster.live()
    age(cluster, 5)
    upgrade(cluster)
    cluster.settle()
    assert cluster.live() == tasks
    executors.join(cluster, executors.PROCESS)
    executors.deploy(cluster, owner=executors.ANN, image="v2")
    assert executors.choice(cluster) == expected


def test_services_of_this_release_need_no_conversion():
    cluster = ToyCluster(level=OLDEST_LEVEL)
    cluster.run()
    cluster.submit(CreateService(stack="", name="lone", spec=cluster.service().spec, settings=settings(), principal=TEST_USER))
    cluster.settle()
    assert len(cluster.services()) == 2
    assert cluster.convert() == 0


def test_local_build_that_was_rolled_back_is_remembered():
    cluster = ToyCluster()
    for image_id in ("old", "new"):
        cluster.run(replace(a_spec(), container=ContainerSpec(image="app", local_ids=(("node1", image_id),))))
        cluster.settle()
    cluster.submit(RollbackService(name="shop_web", principal=TEST_USER))
    cluster.settle()
    age(cluster, 9)
    assert cluster.service().undone_builds is None
    upgrade(cluster)
    assert cluster.service().undone_builds == ("new",)


def test_proof_that_was_stored_in_advance_does_not_count():
    site = a_site(replicas=3, monitor_ns=8 * SECOND)
    site.release("v2")
    site.wait(2)
    rollout = site.view.rollouts[site.service().id]
    site.put(replace(rollout, proven_at=site.now + 6 * SECOND))
    age(site, 7)
    upgrade(site)
    assert site.view.rollouts[rollout.key].proven_at == 0


def with_volume(source):
    return replace(
        a_spec(), container=ContainerSpec(image="v1", mounts=(Mount(type=MountType.VOLUME, source=source, target="/d"),))
    )


def holders(cluster):
    return {copy.key: [holder.slot for holder in copy.holders] for copy in cluster.view.volumes.values() if copy.since}


def test_volumes_of_running_tasks_are_recorded_even_if_the_stack_is_removed_at_once():
    cluster = ToyCluster(2)
    cluster.run(with_volume("data"), settings(2, per_node_mounts=("/d",)))
    cluster.settle()
    age(cluster, 1)
    cluster.convert()
    cluster.submit(RemoveStack(name="shop", principal=SYSTEM))
    cluster.settle()
    assert holders(cluster) == {"data@node1": [1], "data@node2": [2]}


def test_volume_of_a_node_that_was_down_has_data_when_its_replica_returns():
    cluster = ToyCluster()
    cluster.run(with_volume("data"))
    cluster.settle()
    cluster.crash(1)
    age(cluster, 1)
    upgrade(cluster)
    cluster.recover(1)
    cluster.settle()
    assert holders(cluster) == {"data@node1": [1]}


def test_record_of_a_slot_template_becomes_one_for_each_replica():
    template = "data-{{.Task.Slot}}"
    cluster = ToyCluster(2)
    cluster.run(with_volume(template), settings(3))
    cluster.settle()
    cluster.join(3)
    copies = list(cluster.view.volumes.values())
    old = [
        replace(
            copies[0],
            name=template,
            node_id=node,
            identity=None,
            holders=tuple(Holder(service="shop_web", slot=n) for n in slots),
        )
        for node, slots in (("node1", (1, 3)), ("node2", (2,)), ("node3", ()))
    ]
    deletes = tuple(("volumes", copy.key) for copy in copies)
    cluster.store.apply(cluster.store.index + 1, encode(Transaction(now=cluster.now, puts=tuple(old), deletes=deletes)))
    age(cluster, 7)
    upgrade(cluster)
    stale = {f"data-{slot}@node3": [] for slot in (1, 2, 3)}
    assert holders(cluster) == {"data-1@node1": [1], "data-2@node2": [2], "data-3@node1": [3], **stale}


def test_old_version_stays_off_the_data_that_a_release_had_opened_before_a_stop():
    site = a_site(replicas=3, nodes=3)
    site.release("crash-2")
    site.wait(15)
    site.set_stopped(True)
    site.wait(5)
    assert not site.view.tasks

    def may_return():
        return [may_replica_return(site.view, site.service(), first_spec(site), (slot, "")) for slot in (1, 2, 3)]

    expected = may_return()
    assert sorted(expected) == [False, True, True]
    age(site, 11)
    upgrade(site)
    assert may_return() == expected


def test_rebalancing_that_would_now_move_compose_services_is_turned_off():
    cluster = host_ties.crowded(host_ties.web())
    cluster.put(replace(cluster.view.cluster, rebalance_tasks=1))
    age(cluster, 10)
    upgrade(cluster)
    assert host_ties.nodes(cluster) == host_ties.CROWDED
    assert any("run `stackd cluster update --rebalance 1`" in event.message for event in cluster.view.events.values())
    host_ties.rebalance(cluster)
    assert host_ties.nodes(cluster) == host_ties.SPREAD


def test_rebalancing_stays_on_in_a_cluster_without_compose_services():
    cluster = ToyCluster()
    cluster.run()
    cluster.put(replace(cluster.view.cluster, rebalance_tasks=1))
    age(cluster, 10)
    upgrade(cluster)
    assert cluster.view.cluster.rebalance_tasks == 1
