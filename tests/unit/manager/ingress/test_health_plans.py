"""The setting of the health path, and whom the leader tells each entry node to probe."""

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import IngressChanges, RegisterNode, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.nodes.features import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, SPEC_FEATURES
from stackd.engine.state.values import Role
from stackd.manager.ingress.routes import RouteTable
from stackd.spec.stack import Dependency, Route, ServiceMode
from tests.support.builders.engine import TEST_USER, ToyCluster, a_description, on, settings
from tests.support.builders.manager import unseal
from tests.support.builders.network import FRONT, a_spec_on, address_of

ENTRIES = ("node1", "node2")
EVERYWHERE = 0


def set_path(cluster, path="/up"):
    return cluster.submit(UpdateCluster(principal=TEST_USER, ingress=IngressChanges(health_path=path)))


def service(name, node, *needs, fence=False, **fields):
    """Return a service on the node with this number. The one named `web` has a route."""
    if name == "web":
        fields["routes"] = (Route(host="a.test", port=80),)
    if node == EVERYWHERE:
        fields["mode"] = ServiceMode.GLOBAL
    placement = on(f"node.hostname==host{node}") if node else on()
    depends_on = tuple(Dependency(service=need) for need in needs)
    return name, a_spec_on("shop_front", fence=fence, placement=placement), settings(depends_on=depends_on, **fields)


class Cluster(ToyCluster):
    """Two entry nodes and another node. After each decision, the entry nodes must have what a new leader would send."""

    table = None

    def __init__(self, *services):
        super().__init__(3)
        features = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, *SPEC_FEATURES.values())
        for number in (1, 2, 3):
            description = replace(a_description(number), features=features)
            self.submit(RegisterNode(id=f"node{number}", description=description, address=f"192.0.2.{number}"))
        self.table = RouteTable(self.view, unseal)
        self.told = dict.fromkeys(ENTRIES)
        for node in ENTRIES:
            self.submit(UpdateNode(id=node, labels=((ENTRY_LABEL, "on"),), principal=TEST_USER))
        set_path(self)
        self.release(*services)

    def release(self, *services):
        self.deploy(*services, objects={"networks": (FRONT,)})
        self.settle()

    def _decide(self, inputs):
        seen = len(self.history)
        decision = super()._decide(inputs)
        if self.table is not None:
            if changed := {key for changes in self.history[seen:] for key in self.table.notice(changes)}:
                self.told = {node: next(self.table.messages(node, changed)).health for node in ENTRIES}
            assert self.told == {node: next(RouteTable(self.view, unseal).messages(node)).health for node in ENTRIES}
        return decision

    def dependent(self):
        return [node for node, plan in self.told.items() if plan.endpoints or plan.hosts]

    def proxy(self, node):
        return next(self.table.messages(node)).attachments[0].v4.partition("/")[0]


NEEDS = {
    "one replica": ([service("web", 1)], ["node2"]),
    "a replica on each node": ([service("web", EVERYWHERE)], []),
    "fenced replicas": ([service("web", EVERYWHERE, fence=True)], ["node1", "node2"]),
    "no replica": ([service("web", 1, replicas=0)], []),
    "dependency": ([service("web", EVERYWHERE, "db"), service("db", 2)], ["node1"]),
    "indirect dependency": ([service("web", 1, "api"), service("api", 1, "db"), service("db", 3)], ["node1", "node2"]),
    "balanced dependency": ([service("web", 1, "api"), service("api", EVERYWHERE)], ["node1", "node2"]),
    "worker": ([service("web", EVERYWHERE, "worker"), service("worker", 3)], []),
    "undeclared dependency": ([service("web", EVERYWHERE), service("db", 2, exposed_ports=(5432,))], ["node1"]),
    "service without a port": ([service("web", EVERYWHERE), service("mailer", 3)], []),
    "unrelated service": ([service("web", 1, "db"), service("db", 1), service("stats", 3, exposed_ports=(80,))], ["node2"]),
}


@pytest.mark.parametrize("case", NEEDS)
def test_only_nodes_whose_routes_need_a_task_elsewhere_probe_others(case):
    services, dependent = NEEDS[case]
    assert Cluster(*services).dependent() == dependent


def test_node_with_a_fenced_database_needs_others_unless_it_is_the_only_manager():
    cluster = Cluster(service("web", EVERYWHERE, "db"), service("db", 1, fence=True))
    for node, role in (("node1", Role.MANAGER), ("node2", Role.WORKER), ("node3", Role.WORKER)):
        cluster.submit(UpdateNode(id=node, role=role, principal=TEST_USER))
    assert cluster.dependent() == ["node2"]
    cluster.submit(UpdateNode(id="node3", role=Role.MANAGER, principal=TEST_USER))
    assert cluster.dependent() == ["node1", "node2"]


def test_plans_follow_releases_nodes_and_the_setting():
    cluster = Cluster(service("web", 3))
    (task,) = cluster.running()
    assert cluster.told["node1"].endpoints == (cluster.proxy("node2"), address_of(task))
    assert cluster.told["node1"].hosts == ("192.0.2.3",)
    cluster.release(service("web", 1, "db"), service("db", 2))
    assert cluster.dependent() == ["node1", "node2"]
    cluster.release(service("web", 1))
    assert cluster.dependent() == ["node2"]
    cluster.crash(3)
    cluster.remove_node(3)
    assert cluster.told["node2"].hosts == ()
    set_path(cluster, "off")
    assert cluster.told == dict.fromkeys(ENTRIES)


def test_leader_that_is_cut_off_still_needs_the_task_that_it_cannot_replace():
    cluster = Cluster(service("web", 1, "db"), service("db", 2))
    cluster.crash(2)
    cluster.crash(3)
    cluster.rounds(20)
    assert cluster.proxy("node2") in cluster.told["node1"].endpoints


def test_drained_node_probes_only_active_entry_nodes():
    cluster = Cluster(service("web", 3))
    cluster.drain(1)
    assert [plan.active_proxies for plan in cluster.told.values()] == [(cluster.proxy("node2"),), ()]
    cluster.drain(2)
    assert [plan.active_proxies for plan in cluster.told.values()] == [(), ()]


@pytest.mark.parametrize("path", ["up", "/", "/a b", "/a\n", "/a}", "/a?b", "/a/../b", "/ü", "/.stackd/hooks/a", "/a" * 101])
def test_unusable_path_is_refused(path):
    assert set_path(ToyCluster(), path).code == "cluster.setting"
