"""Services can exchange their published ports in one deployment."""

import pytest

from stackd.engine.admit.inputs import Rejected
from stackd.spec.stack import Dependency, DependencyCondition, Port, ServiceMode, UpdateConfig, UpdateOrder
from tests.support.builders.engine import ToyCluster, a_spec, settings


def deploy(cluster, ports, wanted):
    cluster.deploy(*((name, a_spec(ports=(Port(target=80, published=port),)), wanted) for name, port in ports.items()))


def published(cluster, name):
    return [cluster.view.specs[task.spec].spec.ports[0].published for task in cluster.running(f"shop_{name}")]


@pytest.mark.parametrize("order", UpdateOrder)
@pytest.mark.parametrize(
    ("nodes", "replicas", "mode"),
    [
        (1, 1, ServiceMode.REPLICATED),
        (1, 3, ServiceMode.REPLICATED),
        (3, 3, ServiceMode.REPLICATED),
        (2, 1, ServiceMode.GLOBAL),
    ],
)
@pytest.mark.parametrize("names", ["ab", "abc", "acb"])
def test_ports_go_round_and_back(order, nodes, replicas, mode, names):
    cluster = ToyCluster(nodes=nodes)
    if replicas > nodes:
        cluster.describe_node(1, features=("ports-map", "ports-shared"))
    wanted = settings(replicas, mode=mode, update=UpdateConfig(order=order))
    for shift in (0, 1, 0):
        ports = {name: 8080 + (index + shift) % len(names) for index, name in enumerate(names)}
        deploy(cluster, ports, wanted)
        cluster.settle()
        assert {name: published(cluster, name) for name in names} == {
            name: [port] * max(nodes, replicas) for name, port in ports.items()
        }


def test_only_one_node_gives_way_at_a_time():
    cluster = ToyCluster(nodes=3)
    deploy(cluster, {"a": 8080, "b": 8081}, settings(3))
    cluster.settle()
    deploy(cluster, {"a": 8081, "b": 8080}, settings(3))

    def is_done():
        assert min(len(published(cluster, name)) for name in "ab") >= 2
        return published(cluster, "a") == [8081] * 3

    cluster.until(is_done)


def test_no_task_stops_for_a_port_that_is_only_passed_on():
    cluster = ToyCluster(nodes=1)
    deploy(cluster, {"a": 8080, "b": 8081}, settings(1))
    cluster.settle()
    deploy(cluster, {"a": 8081, "b": 8082}, settings(1))
    assert (published(cluster, "a"), published(cluster, "b")) == ([8080], [8081])
    cluster.settle()
    assert (published(cluster, "a"), published(cluster, "b")) == ([8081], [8082])


@pytest.mark.parametrize("condition", [DependencyCondition.STARTED, DependencyCondition.HEALTHY])
def test_an_exchange_with_a_dependency_is_refused_only_if_it_must_be_updated_first(condition):
    cluster = ToyCluster(nodes=1)
    needs = (Dependency(service="b", condition=condition),)
    for ports in ((8080, 8081), (8081, 8080)):
        first, second = (a_spec(ports=(Port(target=80, published=port),)) for port in ports)
        reply = cluster.deploy(("a", first, settings(1, depends_on=needs)), ("b", second, settings(1)))
        cluster.settle()
    is_refused = condition is DependencyCondition.HEALTHY
    assert isinstance(reply, Rejected) == is_refused
    assert published(cluster, "a") == [8080 if is_refused else 8081]
