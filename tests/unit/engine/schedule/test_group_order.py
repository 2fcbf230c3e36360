"""Whether a stack fits doesn't depend on the IDs that its services get."""

import pytest

from stackd.spec.stack import Resources
from tests.support.builders.engine import ToyCluster, a_spec, on, settings


def reserving(cpus, **fields):
    return a_spec(reservations=Resources(nano_cpus=cpus * 10**9), **fields)


def placed(seed, *services):
    cluster = ToyCluster(3, seed=seed)
    cluster.deploy(*services)
    return [
        [task.node_id for task in cluster.tasks(row.name) if task not in cluster.view.waiting_tasks()]
        for row in cluster.services()
    ]


@pytest.mark.parametrize(
    ("free", "tight"),
    [
        ((reserving(3), settings(3)), (reserving(6, placement=on("node.hostname==host1")), settings())),
        ((reserving(6), settings(2)), (reserving(3, placement=on("node.hostname==host1")), settings())),
        ((reserving(3), settings(3)), (reserving(6), settings())),
    ],
)
def test_service_with_the_fewest_choices_is_placed_first(free, tight):
    for seed in range(6):
        assert list(map(len, placed(seed, ("app", *free), ("db", *tight)))) == [free[1].replicas, 1]


def test_equal_services_get_the_same_nodes_in_every_run():
    services = [(name, reserving(1), settings()) for name in "abc"]
    assert all(placed(seed, *services) == placed(0, *services) for seed in range(1, 6))
