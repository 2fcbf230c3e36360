"""Stops and restarts follow `depends_on`, and a drain waits for a running migration (design/releases)."""

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ForceUpdate, SetStopped, UpdateNode
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.manager.views import node_view
from stackd.spec.stack import Dependency, ServiceMode, UpdateConfig
from stackd.spec.stack.canary import CanarySettings
from tests.support.builders.dependencies import COMPLETED, JOB, a_job_spec, after
from tests.support.builders.engine import TEST_USER, ToyCluster, a_spec, on, settings


def migrating():
    """Return a cluster in which web waits for a migration on node2, which uses a database on node1."""
    cluster, there = ToyCluster(2), on("node.hostname==host2")
    cluster.deploy(
        ("db", a_spec(placement=on("node.hostname==host1")), settings()),
        ("migrate", replace(a_job_spec("1", "slow"), placement=there), replace(JOB, depends_on=(Dependency(service="db"),))),
        ("web", a_spec(placement=there), after("migrate", COMPLETED)),
    )
    cluster.until(lambda: cluster.running("shop_migrate"))
    return cluster


def end_migration(cluster, state=TaskState.COMPLETE):
    cluster.report(cluster.running("shop_migrate")[0], state)


def serving():
    cluster = migrating()
    end_migration(cluster)
    cluster.settle()
    return cluster


def force_drain(cluster, node):
    cluster.submit(UpdateNode(id=f"node{node}", availability=Availability.DRAIN, forces_drain=True, principal=TEST_USER))


@pytest.mark.parametrize(("node", "name"), [(1, "shop_db"), (2, "shop_migrate")])
@pytest.mark.parametrize("end", [TaskState.COMPLETE, TaskState.FAILED, "force"])
def test_drain_waits_for_one_attempt_of_a_migration(node, name, end):
    cluster = migrating()
    cluster.drain(node)
    cluster.new_leader()
    cluster.rounds(5)
    assert cluster.running(name)
    assert node_view(cluster.view, cluster.view.nodes.get(f"node{node}"), leader="").drain_waits_for == ("shop_migrate",)
    force_drain(cluster, node) if end == "force" else end_migration(cluster, end)
    cluster.rounds(2)
    assert not cluster.running(name)


@pytest.mark.parametrize("end", [TaskState.COMPLETE, TaskState.FAILED])
@pytest.mark.parametrize("is_global", [False, True])
def test_label_change_waits_for_one_attempt_of_a_migration(end, is_global):
    cluster, here = ToyCluster(), on("node.labels.retired!=true")
    job = replace(JOB, mode=ServiceMode.GLOBAL_JOB if is_global else JOB.mode, depends_on=(Dependency(service="db"),))
    cluster.deploy(
        ("db", a_spec(placement=here), settings(mode=ServiceMode.GLOBAL if is_global else ServiceMode.REPLICATED)),
        ("migrate", replace(a_job_spec("1", "slow"), placement=here), job),
        ("web", a_spec(), after("migrate", COMPLETED)),
    )
    cluster.until(lambda: cluster.running("shop_migrate"))
    cluster.submit(UpdateNode(id="node1", labels=(("retired", "true"),), principal=TEST_USER))
    cluster.rounds(5)
    assert [len(cluster.running(f"shop_{name}")) for name in ("db", "migrate", "web")] == [1, 1, 0]
    end_migration(cluster, end)
    cluster.rounds(2)
    assert not cluster.running("shop_db")


def test_force_lasts_for_one_drain():
    cluster = ToyCluster()
    force_drain(cluster, 1)
    cluster.drain(1, Availability.ACTIVE)
    cluster.drain(1)
    assert not cluster.view.nodes.get("node1").is_drain_forced


@pytest.mark.parametrize("end", [lambda cluster: cluster.alive.add("node2"), lambda cluster: cluster.crash(2)])
def test_stop_ends_a_service_after_its_indirect_dependents(end):
    cluster = serving()
    cluster.alive.discard("node2")  # web takes its time to stop
    cluster.submit(SetStopped(stacks=("shop",), stopped=True, principal=TEST_USER))
    cluster.rounds(5)
    assert (len(cluster.live("shop_db")), cluster.live()) == (1, [])
    end(cluster)
    cluster.until(lambda: cluster.health("shop_db").health == "stopped")


def test_stop_does_not_wait_for_a_dependent_that_keeps_running():
    cluster = serving()
    cluster.submit(SetStopped(services=("shop_db",), stopped=True, principal=TEST_USER))
    assert not cluster.live("shop_db")


@pytest.mark.parametrize("is_batch", [False, True])
def test_restart_waits_until_an_indirect_dependency_has_restarted(is_batch):
    cluster = serving()
    before, restarts = cluster.live(), [ForceUpdate(name=name, principal=TEST_USER) for name in ("shop_db", "shop_web")]
    for batch in [reversed(restarts)] if is_batch else zip(restarts):
        cluster.submit(*batch)
    cluster.alive.discard("node1")  # the database takes its time
    cluster.rounds(10)
    assert (cluster.live(), cluster.health().message) == (before, "waits until shop_db has restarted")
    cluster.alive.add("node1")
    cluster.settle()
    assert cluster.live() != before


@pytest.mark.parametrize("seconds", range(20, 30, 2))
def test_canary_of_a_restart_waits_for_its_dependency_and_then_gets_its_whole_deadline(seconds):
    cluster, update = ToyCluster(2), UpdateConfig(progress_deadline_ns=10 * SECOND)
    web = settings(update=update, canary=CanarySettings(), depends_on=(Dependency(service="db"),))
    cluster.deploy(
        ("db", a_spec(placement=on("node.hostname==host1")), settings()),
        ("web", a_spec(placement=on("node.hostname==host2")), web),
    )
    cluster.settle()
    before = cluster.live()
    cluster.alive.clear()
    cluster.submit(*(ForceUpdate(name=name, principal=TEST_USER) for name in ("shop_web", "shop_db")))
    cluster.rounds(seconds, SECOND)
    assert (cluster.live(), cluster.health().message) == (before, "waits until shop_db has restarted")
    cluster.alive.add("node1")
    cluster.until(lambda: cluster.live() != before)
    cluster.rounds(8, SECOND)
    assert [task.is_canary for task in cluster.live()] == [False, True]
    cluster.rounds(3, SECOND)
    assert cluster.live() == before
