"""Tests that a renamed service or stack takes over host names and volumes in a safe order."""

from __future__ import annotations

import msgspec
import pytest

from stackd.engine.admit.inputs import RemoveStack
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import Dependency, Mount, MountType, NetworkAttachment, Port, Resources, Route
from tests.support.builders.engine import BAD, TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.network import a_network

ROUTED = settings(routes=(Route(host="shop.example.com", port=80),))


def with_volume(name):
    spec = a_spec()
    mounts = (Mount(type=MountType.VOLUME, source=name, target="/data"),)
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, mounts=mounts))


def serving(*services, **fields):
    cluster = ToyCluster(nodes=0)
    cluster.join(1, labels={ENTRY_LABEL: "on"})
    cluster.deploy(*services, **fields)
    cluster.settle()
    return cluster


def live(cluster):
    """Return the names of the services with a task that runs and is meant to."""
    tasks = [one for one in cluster.view.tasks.values() if one.desired is TaskState.RUNNING is cluster.state(one)]
    return sorted(cluster.view.services.get(one.service_id).name for one in tasks)


def timeline(cluster, rounds=20):
    seen = [live(cluster)]
    for _ in range(rounds):
        cluster.round()
        seen += [live(cluster)] if live(cluster) != seen[-1] else []
    return seen


def test_renamed_service_keeps_running_under_its_old_name_until_the_new_one_has_converged():
    cluster = serving(("proxy", a_spec(), ROUTED))
    cluster.deploy(("nginx", a_spec(), ROUTED))
    seen = timeline(cluster)
    assert (seen[0], seen[-1], [] in seen) == (["shop_proxy"], ["shop_nginx"], False)
    assert [row.name for row in cluster.services()] == ["shop_nginx"]


def test_old_services_that_serve_the_host_name_of_a_renamed_stack_stop_last():
    services = ("proxy", a_spec(), ROUTED), ("app", a_spec(), settings())
    cluster = serving(*services, source="git")
    cluster.deploy(*services, stack="store", source="git", prune=("shop",))
    assert timeline(cluster) == [
        ["shop_app", "shop_proxy"],
        ["shop_app", "store_app", "store_proxy"],
        ["store_app", "store_proxy"],
    ]


def test_renamed_service_keeps_serving_under_its_old_name_if_the_new_one_fails_and_a_rollback_restores_it():
    cluster = serving(("proxy", a_spec(), ROUTED))
    (task,) = cluster.running("shop_proxy")
    cluster.deploy(("nginx", a_spec(BAD), ROUTED))
    assert timeline(cluster) == [["shop_proxy"]]
    cluster.new_leader()
    cluster.deploy(("proxy", a_spec(), ROUTED))
    assert timeline(cluster) == [["shop_proxy"]]
    assert (cluster.running("shop_proxy"), cluster.health("shop_proxy").converged) == ([task], True)


def test_removing_the_stack_stops_a_renamed_service_that_was_still_serving_under_its_old_name():
    cluster = serving(("proxy", a_spec(), ROUTED))
    cluster.deploy(("nginx", a_spec(BAD), ROUTED))
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.services())


@pytest.mark.parametrize(
    "spec",
    [
        with_volume("data"),
        a_spec(ports=(Port(target=80, published=8080),)),
        a_spec(fence=True),
        a_spec(reservations=Resources(nano_cpus=6 * 10**9)),
    ],
    ids=["volume", "port", "fence", "no-room"],
)
def test_old_service_stops_at_once_if_it_cannot_run_beside_its_renamed_replacement(spec):
    cluster = serving(("proxy", spec, ROUTED))
    cluster.deploy(("nginx", spec, ROUTED))
    assert timeline(cluster) == [[], ["shop_nginx"]]


def test_removed_service_stops_at_once_if_no_other_service_takes_over_its_host_name():
    cluster = serving(("proxy", a_spec(), ROUTED))
    cluster.deploy(("worker", a_spec(), settings()))
    assert live(cluster) == []


def test_database_of_a_renamed_stack_starts_only_after_the_old_one_has_stopped():
    database = ("db", with_volume("shop_data"), settings())
    cluster = serving(database, source="git")
    cluster.deploy(database, stack="store", source="git", prune=("shop",))
    assert cluster.tasks("store_db") == []
    cluster.settle()
    assert live(cluster) == ["store_db"]


def test_renamed_service_finds_the_volumes_of_its_slots():
    spec = with_volume("data-{{.Task.Slot}}")
    cluster = serving(("db", spec, settings(2)))
    cluster.join(2)
    cluster.deploy(("postgres", spec, settings(2)))
    cluster.settle()
    assert [task.node_id for task in cluster.running("shop_postgres")] == ["node1", "node1"]


def on_network(name, *addresses):
    return a_spec(networks=(NetworkAttachment(network=name, addresses=addresses),))


@pytest.mark.parametrize(
    ("successor", "network", "left"),
    [
        (on_network("inner"), a_network("inner", "10.9.0.0/24"), "shop_proxy"),
        (on_network("blog_back", "10.9.0.9"), a_network("inner"), "shop_proxy"),
        (on_network("inner"), a_network("inner", "10.8.0.0/24"), "shop_nginx"),
        (on_network("shop_back", "10.8.0.9"), a_network("shop_back", "10.8.0.0/24"), "shop_nginx"),
    ],
)
def test_renamed_service_stops_early_only_for_a_subnet_or_address_that_it_holds_itself(successor, network, left):
    own = {"networks": (a_network("shop_back", "10.8.0.0/24"),)}
    cluster = serving(("proxy", on_network("shop_back", "10.8.0.9"), ROUTED), objects=own)
    other = {"networks": (a_network("blog_back", "10.9.0.0/24"),)}
    cluster.deploy(("web", on_network("blog_back", "10.9.0.9"), settings()), stack="blog", objects=other)
    cluster.settle()
    cluster.deploy(("nginx", successor, ROUTED), objects={"networks": (network,)})
    assert timeline(cluster)[-1] == ["blog_web", left]


def test_renamed_stack_keeps_its_stateless_services_while_its_database_passes_over():
    services = (
        ("proxy", a_spec(), ROUTED),
        ("app", a_spec(), settings()),
        ("db", with_volume("kept"), settings()),
        ("worker", a_spec(), settings(stops_before=("db",))),
    )
    cluster = serving(*services, ("search", with_volume("shop_index"), settings()), source="git")
    cluster.deploy(*services, stack="store", source="git", prune=("shop",))
    seen = timeline(cluster, 30)
    assert seen[0] == ["shop_app", "shop_db", "shop_proxy"], "the database stops after its worker"
    assert all({"shop_proxy", "store_proxy"} & set(names) for names in seen)
    assert not any({"shop_db", "store_db"} <= set(names) for names in seen)
    assert seen[-1] == ["store_app", "store_db", "store_proxy", "store_worker"]


@pytest.mark.parametrize("needs_db", [True, False])
def test_old_service_that_has_lost_its_database_waits_only_for_its_own_successor(needs_db):
    routed = msgspec.structs.replace(ROUTED, depends_on=(Dependency(service="db"),) * needs_db)
    services = ("proxy", a_spec(), routed), ("db", with_volume("kept"), settings())
    cluster = serving(*services, source="git")
    cluster.deploy(*services, ("worker", a_spec(BAD), settings()), stack="store", source="git", prune=("shop",))
    seen = timeline(cluster)
    assert all({"shop_proxy", "store_proxy"} & set(names) for names in seen)
    assert ("shop_proxy" in seen[-1], "store_proxy" in seen[-1]) == (not needs_db, True)
