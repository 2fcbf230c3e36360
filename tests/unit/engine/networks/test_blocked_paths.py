"""Blocked paths between nodes steer placement, releases and health, and never stop or undo anything (design/networks)."""

import random

import pytest
from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND
from stackd.engine.admit.inputs import FullPass, RegisterNode, ReportNode, UpdateCluster, UpdateNode
from stackd.engine.orchestrate.path_verdicts import FIRST_REPORT_TIME, RETURN_TIME
from stackd.engine.slots.health import service_condition
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.model.outcomes import CauseKind, OutcomeState
from stackd.engine.state.nodes.features import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, SPEC_FEATURES
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeState, PathReport, RevisionState
from stackd.manager.deploy.blocked_placements import blocked_placement_warnings
from stackd.manager.views.services.problems import service_problem
from stackd.spec.stack import ContainerSpec, FailureAction, Mount, MountType, Placement, Route, ServiceMode, UpdateOrder
from tests.support.builders.engine import CRASHING, QUICK, TEST_USER, ToyCluster, a_description, a_spec, on, settings
from tests.support.builders.network import FRONT, a_spec_on

ROUTES = (Route(host="shop.test", port=80),)
ORDERS = pytest.mark.parametrize("order", list(UpdateOrder))


class ProbedCluster(ToyCluster):
    """Nodes that report their probes. Node 1 is the entry node."""

    def __init__(self, nodes=3, *, has_entry=True, **options):
        super().__init__(nodes, **options)
        self.numbers = range(1, nodes + 1)
        self.isolate()
        if has_entry:
            self.submit(UpdateNode(id="node1", labels=((ENTRY_LABEL, "on"),), principal=TEST_USER))
        self.round(RETURN_TIME)

    def register(self, number, silent=(), *, has_report=True, is_recovering=False):
        hosts = tuple(f"192.0.2.{other}" for other in silent)
        report = PathReport(path="overlay", silent=hosts, recovering=hosts if is_recovering else ())
        features = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, *SPEC_FEATURES.values())
        description = replace(a_description(number), features=features, paths=(report,) if has_report else ())
        self.submit(RegisterNode(id=f"node{number}", description=description, address=f"192.0.2.{number}"))

    def isolate(self, *isolated):
        """Let these nodes receive nothing, and the others everything."""
        for number in self.numbers:
            self.register(number, [other for other in self.numbers if other != number and number in isolated])

    def release(self, image="v1", replicas=1, *, node=0, order=UpdateOrder.STOP_FIRST, placement=None, **more):
        spec = a_spec_on(FRONT.name, image=image, placement=placement or (at(node) if node else Placement()))
        update = replace(QUICK, order=order, failure_action=FailureAction.ROLLBACK, progress_deadline_ns=MINUTE)
        wanted = settings(replicas, update=update, **{"routes": ROUTES, **more})
        self.deploy(("web", spec, wanted), objects={"networks": (FRONT,)}, reverts=True)

    def places(self, name="shop_web"):
        return sorted(int(task.node_id[-1]) for task in self.running(name))

    def outcome(self):
        return self.view.outcomes.get(self.service().id)

    def last_revision(self):
        return max(self.view.revisions.values(), key=lambda revision: revision.created_at)


def at(node):
    return on(f"node.hostname == host{node}")


@pytest.mark.parametrize("has_entry", [True, False])
def test_new_tasks_avoid_an_isolated_node_until_the_others_are_full(has_entry):
    cluster = ProbedCluster(has_entry=has_entry)
    cluster.isolate(2)
    cluster.release(replicas=4)
    cluster.settle()
    assert cluster.places() == [1, 1, 3, 3]
    assert list(blocked_placement_warnings(cluster.view, ["shop_web"])) == []
    cluster.release(replicas=5, placement=Placement(max_per_node=2))
    cluster.settle()
    assert cluster.places() == [1, 1, 2, 3, 3]
    (warning,) = blocked_placement_warnings(cluster.view, ["shop_web"])
    assert warning.message == "tasks will run where other nodes cannot reach them: shop_web on host2"


def test_routed_tasks_go_to_an_entry_node_that_is_itself_isolated():
    cluster = ProbedCluster()
    cluster.isolate(1)
    cluster.release(replicas=3)
    cluster.settle()
    assert cluster.places() == [1, 1, 1]


def test_tasks_without_networks_or_ports_ignore_the_paths():
    cluster = ProbedCluster()
    cluster.isolate(2)
    cluster.run(a_spec(), settings(3))
    cluster.settle()
    assert cluster.places() == [1, 2, 3]


def test_task_follows_the_service_that_it_needs_to_an_isolated_node():
    cluster = ProbedCluster(has_entry=False)
    cluster.isolate(3)
    database = ("db", a_spec_on(FRONT.name, placement=at(3)), settings())
    cluster.deploy(("web", a_spec_on(FRONT.name), settings(2)), database, objects={"networks": (FRONT,)})
    cluster.settle()
    assert cluster.places() == [3, 3]


@pytest.mark.parametrize(("nodes", "places"), [(3, [1, 2, 3]), (4, [1, 3, 4])])
def test_members_avoid_an_isolated_node_but_do_not_share_one_for_that(nodes, places):
    cluster = ProbedCluster(nodes)
    cluster.isolate(2)
    mount = Mount(type=MountType.VOLUME, source="data-{{.Task.Slot}}", target="/data")
    for image in ("v1", "v2"):
        spec = replace(a_spec_on(FRONT.name), container=ContainerSpec(image=image, mounts=(mount,)))
        cluster.deploy(("web", spec, settings(3)), objects={"networks": (FRONT,)})
        cluster.settle()
        assert cluster.places() == places
        cluster.isolate(1)  # the data stays where it is


def test_service_that_no_entry_node_reaches_fails_its_deployment_until_the_path_opens():
    cluster = ProbedCluster()
    cluster.release(node=2)
    cluster.settle()
    cluster.isolate(2)
    cluster.release("v2", node=2)
    cluster.rounds(30)
    cluster.rounds(5, MINUTE)
    assert cluster.images() == ["v2"]
    assert (cluster.health().health, cluster.last_revision().state) == ("degraded", RevisionState.FAILED)
    assert cluster.last_revision().message == (
        "shop_web: no entry node reaches its tasks: the probes between the entry nodes and host2 don't arrive"
    )
    problem = service_problem(cluster.view, cluster.service(), service_condition(cluster.view, cluster.service()))
    assert (problem.level, problem.kind) == ("act", "unreachable")
    cluster.isolate()
    assert (cluster.health().health, cluster.last_revision().state) == ("healthy", RevisionState.CONVERGED)


@pytest.mark.parametrize("case", ["no entry node", "no route", "unprobed", "another task", "entry is down"])
def test_service_on_an_isolated_node_is_judged_as_before_otherwise(case):
    cluster = ProbedCluster(has_entry=case != "no entry node")
    cluster.register(1, has_report=case != "unprobed")
    cluster.register(2, [1, 3])
    if case == "entry is down":
        cluster.crash(1)
    if case == "another task":
        cluster.release(mode=ServiceMode.GLOBAL)
    else:
        cluster.release(node=2, routes=() if case == "no route" else ROUTES)
    cluster.settle()
    assert 2 in cluster.places()
    assert cluster.outcome().state is OutcomeState.CONVERGED


@ORDERS
def test_release_keeps_a_reachable_task_rather_than_replace_it_with_an_unreachable_one(order):
    cluster = ProbedCluster()
    cluster.release(node=3, order=order)
    cluster.settle()
    old = cluster.running()
    cluster.isolate(2)
    cluster.release("v2", node=2, order=order)
    cluster.rounds(10)
    cluster.rounds(4, MINUTE)
    cluster.round(MINUTE - SECOND // 10)  # the deadline is about to be due
    assert cluster.running() == old
    assert cluster.outcome().cause.kind is CauseKind.UNREACHABLE
    assert "the old tasks stay" in cluster.last_revision().message
    cluster.isolate()
    cluster.settle()
    assert (cluster.images(), cluster.last_revision().state) == (["v2"], RevisionState.CONVERGED)


def test_old_task_stays_if_the_path_is_blocked_after_the_new_one_has_started():
    cluster = ProbedCluster()
    cluster.release(node=3, order=UpdateOrder.START_FIRST)
    cluster.settle()
    cluster.release("v2", node=2, order=UpdateOrder.START_FIRST)
    cluster.until(lambda: any(task.desired is TaskState.RUNNING and task.node_id == "node2" for task in cluster.live()))
    cluster.isolate(2)
    cluster.rounds(10, 20 * SECOND)
    assert (cluster.places(), cluster.health().health) == ([2, 3], "degraded")


def test_start_first_release_gives_way_to_stop_first_rather_than_use_an_isolated_node():
    cluster = ProbedCluster()
    cluster.isolate(2)
    for image in ("v1", "v2"):
        cluster.release(image, 2, order=UpdateOrder.START_FIRST, placement=Placement(max_per_node=1))
        cluster.settle()
        assert (cluster.images(), cluster.places()) == ([image] * 2, [1, 3])


@ORDERS
def test_release_leaves_an_isolated_node(order):
    cluster = ProbedCluster()
    cluster.release(replicas=3, order=order)
    cluster.settle()
    cluster.isolate(2)
    cluster.release("v2", 3, order=order)
    cluster.settle()
    assert set(cluster.places()) == {1, 3}


def test_crashing_release_on_an_isolated_node_is_still_rolled_back():
    cluster = ProbedCluster()
    cluster.release(node=2)
    cluster.settle()
    cluster.isolate(2)
    cluster.release(CRASHING, node=2)
    cluster.rounds(40)
    assert cluster.images() == ["v1"]


def test_block_outlasts_a_new_leader_and_a_restarted_daemon_but_not_a_path_that_is_no_longer_probed():
    cluster = ProbedCluster()
    cluster.release(node=2)
    cluster.settle()
    cluster.isolate(2)
    cluster.submit(FullPass())
    assert not cluster.health().converged
    cluster.isolate(2)
    cluster.submit(ReportNode(id="node2", state=NodeState.DISCONNECTED))
    cluster.register(2, has_report=False)
    assert not cluster.health().converged
    cluster.round(MINUTE)
    cluster.register(3, [1])
    assert cluster.health().converged


def test_silence_of_a_stopped_daemon_is_no_block():
    cluster = ProbedCluster()
    cluster.release(node=2)
    cluster.settle()
    cluster.submit(ReportNode(id="node2", state=NodeState.DISCONNECTED))
    cluster.register(1, [2])
    cluster.register(2, has_report=False)
    assert cluster.health().converged


@pytest.mark.parametrize("stays_blocked", [False, True])
def test_deployment_waits_for_the_probes_of_a_node_that_has_just_returned(stays_blocked):
    cluster = ProbedCluster()
    cluster.release(node=2)
    cluster.submit(ReportNode(id="node2", state=NodeState.DISCONNECTED))
    cluster.register(1, [2])
    cluster.register(2, [1, 3])
    cluster.rounds(10, SECOND)
    assert (cluster.places(), cluster.last_revision().state) == ([2], RevisionState.ROLLING)
    assert cluster.health().message == "waiting for the probes between the entry nodes and host2"
    if not stays_blocked:
        cluster.isolate()
    cluster.round(RETURN_TIME)
    assert cluster.last_revision().state is (RevisionState.FAILED if stays_blocked else RevisionState.CONVERGED)


def test_deployment_waits_while_a_flapping_path_recovers():
    cluster = ProbedCluster()
    cluster.isolate(2)
    cluster.register(2, [1, 3], is_recovering=True)
    cluster.release(node=2)
    cluster.rounds(30, SECOND)
    assert cluster.last_revision().state is RevisionState.ROLLING
    cluster.isolate(2)
    failed = cluster.last_revision()
    assert failed.state is RevisionState.FAILED
    cluster.register(2, [1, 3], is_recovering=True)
    assert cluster.last_revision() == failed, "the result doesn't flap with the path"


def test_block_ends_by_itself_if_a_restarted_daemon_no_longer_probes_the_path():
    cluster = ProbedCluster()
    cluster.release(node=2)
    cluster.settle()
    cluster.isolate(2)
    cluster.submit(ReportNode(id="node2", state=NodeState.DISCONNECTED))
    cluster.register(2, has_report=False)
    assert cluster.health().health == "degraded"
    cluster.round(FIRST_REPORT_TIME)
    assert cluster.health().converged


def test_flapping_link_changes_no_task_even_with_rebalancing():
    cluster = ProbedCluster()
    cluster.submit(UpdateCluster(principal=TEST_USER, rebalance_tasks=1))
    cluster.release(replicas=6)
    cluster.settle()
    tasks = cluster.tasks()
    for isolated in (2, 1, 2, 3, 2):
        for nodes in ([isolated], []):
            cluster.isolate(*nodes)
            cluster.rounds(2, 30 * SECOND)
    assert cluster.tasks() == tasks


def test_rebalancing_waits_until_a_node_is_reachable():
    cluster = ProbedCluster()
    cluster.submit(UpdateCluster(principal=TEST_USER, rebalance_tasks=1))
    cluster.isolate(2)
    cluster.release(replicas=6)
    cluster.rounds(10, 10 * SECOND)
    assert len(cluster.tasks()) == 6
    cluster.isolate()
    cluster.until(lambda: cluster.places() == [1, 1, 2, 2, 3, 3])


@pytest.mark.parametrize("seed", range(4))
def test_random_blocks_during_releases_never_roll_back_and_end_with_the_last_release(seed):
    rng = random.Random(seed)
    cluster = ProbedCluster()
    for number in range(8):
        image = f"v{number}"
        cluster.release(image, rng.randint(1, 3), node=rng.randint(0, 3), order=rng.choice(list(UpdateOrder)))
        for _ in range(3):
            cluster.isolate(*rng.sample([1, 2, 3], rng.randint(0, 1)))
            cluster.rounds(rng.randint(0, 4), rng.choice([SECOND // 10, 5 * SECOND]))
    cluster.isolate()
    cluster.settle()
    assert set(cluster.images()) == {image}
    assert not any(revision.back_from for revision in cluster.view.revisions.values())
