"""Tasks on silent nodes keep their traffic and are adopted, until something takes their place (semantics 14)."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import DAY
from stackd.engine.admit.inputs import RegisterNode, ReleaseVolume, ReportNode
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import HOST_SHUTDOWN, NodeState
from stackd.manager.networks.endpoints import takes_traffic
from stackd.manager.views.replica_counts import describe_task_counts
from stackd.manager.views.services.tasks import task_view
from stackd.spec.stack import (
    Mount,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    Route,
    ServiceMode,
    UpdateConfig,
    UpdateOrder,
    WhenLost,
)
from tests.support.builders.engine import QUICK, TEST_USER, ToyCluster, a_description, a_spec, on, once, settings

pytestmark = pytest.mark.slow


def mounting(kind, source, image="v1"):
    spec = a_spec(image)
    return replace(spec, container=replace(spec.container, mounts=(Mount(type=kind, source=source, target="/data"),)))


DATABASE = mounting(MountType.VOLUME, "data")


def silenced(spec, wanted=None, **options):
    """Return a cluster of two nodes, and the task that ran on the first when that fell silent."""
    cluster = ToyCluster(**options)
    cluster.run(spec, wanted)
    cluster.settle()
    (task,) = cluster.tasks()
    cluster.join(2)
    cluster.settle()
    cluster.crash(1)
    return cluster, task


def come_back(cluster, *running):
    cluster.alive.add("node1")
    cluster.submit(RegisterNode(id="node1", description=a_description(1), running=tuple(task.id for task in running)))


def backends(cluster):
    return [task.id for task in cluster.tasks() if takes_traffic(cluster.view, task)]


@pytest.mark.parametrize("spec", [DATABASE, a_spec(placement=on("node.hostname==host1")), a_spec(restart=once())])
def test_task_that_cannot_be_replaced_keeps_its_traffic_and_is_adopted(spec):
    cluster, task = silenced(spec)
    cluster.rounds(2, DAY)
    cluster.new_leader()
    assert backends(cluster) == [task.id]
    assert task_view(cluster.view, cluster.view.tasks.get(task.id)).state == "unknown"
    assert describe_task_counts(cluster.view, cluster.service()) == "0 of 1 task running, 1 unknown"
    assert not cluster.health().converged

    come_back(cluster, task)

    assert cluster.tasks() == [task]
    assert cluster.health().converged


def test_silent_task_gets_traffic_only_while_no_other_replica_runs():
    cluster, task = silenced(a_spec(), settings(mode=ServiceMode.GLOBAL))
    (other,) = cluster.live()
    assert backends(cluster) == [other.id]
    cluster.report(other, TaskState.FAILED)
    assert backends(cluster) == [task.id]
    cluster.settle()
    assert task.id not in backends(cluster)
    come_back(cluster, task)
    assert task in cluster.live()


def test_stateless_task_serves_until_its_replacement_runs():
    cluster, task = silenced(a_spec())
    assert backends(cluster) == [task.id]
    cluster.settle()
    (replacement,) = cluster.live()
    come_back(cluster, task)
    assert backends(cluster) == [replacement.id]


@pytest.mark.parametrize(
    "give_up",
    [
        lambda cluster: cluster.submit(ReleaseVolume(name="data", principal=TEST_USER)),
        lambda cluster: cluster.submit(ReleaseVolume(name="data", to="node2", principal=TEST_USER)),
        lambda cluster: cluster.drain(1),
        lambda cluster: cluster.remove_node(1),
        lambda cluster: cluster.run(DATABASE, settings(0)),
    ],
)
def test_task_that_was_given_up_gets_no_traffic_and_is_not_adopted(give_up):
    cluster, task = silenced(DATABASE)
    cluster.drain(2)  # so that no replacement starts
    give_up(cluster)
    assert backends(cluster) == []
    come_back(cluster, task)
    assert backends(cluster) == []


@pytest.mark.parametrize(
    ("spec", "wanted"),
    [
        (replace(DATABASE, fence=True), settings()),
        (DATABASE, settings(when_lost=WhenLost.EMPTY)),
        (mounting(MountType.BIND, "/mnt/shared"), settings()),
    ],
    ids=["fenced", "starts empty", "shared storage"],
)
def test_task_loses_its_traffic_with_its_node(spec, wanted):
    cluster, _ = silenced(spec, wanted)
    assert backends(cluster) == []


def test_task_of_a_host_that_announced_its_shutdown_gets_no_traffic():
    cluster, task = silenced(DATABASE)
    come_back(cluster, task)
    cluster.report_condition(1, HOST_SHUTDOWN)
    cluster.crash(1)
    assert backends(cluster) == []


def test_task_that_died_with_its_host_is_replaced_on_its_return():
    cluster, task = silenced(DATABASE)
    come_back(cluster)
    assert backends(cluster) == []
    cluster.settle()
    assert task not in cluster.live()


def test_release_during_the_silence_leaves_the_traffic_and_takes_effect_afterwards():
    cluster, task = silenced(DATABASE)
    cluster.run(mounting(MountType.VOLUME, "data", "v2"))
    cluster.rounds(10)
    assert backends(cluster) == [task.id]
    come_back(cluster, task)
    cluster.settle()
    assert cluster.images() == ["v2"]


def test_service_can_be_scaled_down_after_its_task_has_been_silent_for_days():
    cluster, _ = silenced(DATABASE)
    cluster.rounds(2, DAY)
    cluster.run(DATABASE, settings(0))
    assert cluster.tasks() == []


@pytest.mark.parametrize(
    "end",
    [
        lambda cluster: cluster.crash(1),
        lambda cluster: cluster.drain(1),
        lambda cluster: cluster.submit(ReleaseVolume(name="data", principal=TEST_USER)),
    ],
    ids=["host dies", "drain", "release"],
)
def test_client_beside_a_database_is_not_replaced_while_only_their_daemon_is_silent(end):
    cluster, networks = ToyCluster(), (NetworkAttachment(network="shop_back"),)
    cluster.deploy(
        ("web", a_spec(networks=networks), settings()),
        ("db", replace(DATABASE, networks=networks), settings()),
        ("unrelated", a_spec(), settings()),
        objects={"networks": (NetworkSpec(name="shop_back"),)},
    )
    cluster.settle()
    (web,) = cluster.tasks()
    cluster.alive = {cluster.join(2)}
    cluster.submit(ReportNode(id="node1", state=NodeState.DOWN, host_answers=True))
    cluster.rounds(10)
    assert backends(cluster) == [web.id]
    assert "couldn't reach shop_db" in cluster.health().message
    assert cluster.health("shop_unrelated").converged

    end(cluster)

    cluster.until(lambda: cluster.health().converged)


def hang(cluster, state=NodeState.DOWN):
    cluster.alive.discard("node1")
    cluster.submit(ReportNode(id="node1", state=state, host_answers=state is NodeState.DOWN))


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
def test_returning_daemon_keeps_the_old_task_until_the_new_one_is_prepared(order, mode):
    cluster = ToyCluster()
    networks = (NetworkAttachment(network="shop_back"),)

    def release(image):
        spec = a_spec(image, networks=networks, placement=on("node.hostname==host1"))
        cluster.deploy(
            ("web", spec, settings(mode=mode, update=replace(QUICK, order=order))),
            ("db", replace(DATABASE, networks=networks), settings()),
            objects={"networks": (NetworkSpec(name="shop_back"),)},
        )

    release("v1")
    cluster.settle()
    (old,) = cluster.tasks()
    hang(cluster)
    release("v2")
    cluster.rounds(2, DAY)

    come_back(cluster, *cluster.view.tasks_of_node("node1"))

    assert backends(cluster) == [old.id]
    cluster.until(lambda: cluster.images() == ["v2"] and cluster.health().converged)


ENDS_OF_A_HANG = [
    lambda cluster: come_back(cluster, *cluster.view.tasks_of_node("node1")),
    lambda cluster: cluster.crash(1),
    lambda cluster: cluster.drain(1),
]


@pytest.mark.parametrize("end", ENDS_OF_A_HANG)
@pytest.mark.parametrize("is_prepared", [False, True])
@pytest.mark.parametrize("mode", [ServiceMode.REPLICATED, ServiceMode.GLOBAL])
@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize("state", [NodeState.DOWN, NodeState.DISCONNECTED])
def test_release_waits_for_the_daemon_of_its_database(order, mode, is_prepared, end, state):
    cluster, networks = ToyCluster(2), (NetworkAttachment(network="shop_back"),)

    def release(image):
        there, wanted = on("node.hostname==host2"), settings(mode=mode, update=replace(QUICK, order=order))
        cluster.deploy(
            ("web", a_spec(image, networks=networks, placement=there), wanted),
            ("db", replace(DATABASE, networks=networks, placement=on("node.hostname==host1")), settings()),
            ("unrelated", a_spec(image, placement=there), settings()),
            objects={"networks": (NetworkSpec(name="shop_back"),)},
        )

    release("v1")
    cluster.settle()
    if is_prepared:
        release("v2")
    hang(cluster, state)
    release("v2")
    cluster.rounds(10)
    cluster.rounds(2, DAY)
    assert (cluster.images(), cluster.images("shop_unrelated")) == (["v1"], ["v2"])
    assert "couldn't reach shop_db" in cluster.health().message

    end(cluster)

    cluster.until(lambda: cluster.images() == ["v2"])


@pytest.mark.parametrize("end", ENDS_OF_A_HANG)
@pytest.mark.parametrize("state", [NodeState.DOWN, NodeState.DISCONNECTED, NodeState.UNKNOWN])
@pytest.mark.parametrize("is_running", [False, True])
def test_release_of_a_routed_service_waits_for_the_daemon_of_an_entry_node(end, state, is_running):
    cluster = ToyCluster(0)
    cluster.join(1, labels={"stackd.entry": "on"})
    cluster.join(2)
    wanted, there = settings(routes=(Route(host="shop.example.org", port=80),)), on("node.hostname==host2")
    cluster.run(a_spec(placement=there), wanted)
    cluster.settle()
    if is_running:
        wanted = replace(wanted, update=UpdateConfig(order=UpdateOrder.START_FIRST))
        cluster.run(a_spec("v2", placement=there), wanted)
        cluster.until(lambda: "v2" in cluster.images())
    hang(cluster, state)
    cluster.run(a_spec("v2", placement=there), wanted)
    cluster.rounds(10)
    assert cluster.images() == ["v1"]
    end(cluster)
    cluster.until(lambda: cluster.images() == ["v2"])


@pytest.mark.parametrize("end", ENDS_OF_A_HANG[1:])
def test_volume_is_not_given_up_while_its_host_answers(end):
    cluster = ToyCluster()
    cluster.run(DATABASE, settings(when_lost=WhenLost.EMPTY))
    cluster.settle()
    cluster.join(2)
    hang(cluster)
    cluster.rounds(10)
    assert "volume.given_up" not in cluster.event_kinds()
    end(cluster)
    assert "volume.given_up" in cluster.event_kinds()
