"""A service that names no executor runs its image, and a deployed service keeps its meaning."""

from __future__ import annotations

import pytest

from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import Applied, PutUser, RaiseLevel, Rejected, UpdateCluster
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.nodes.features import LEVEL_6_SPECS
from stackd.engine.state.services.executor_choice import PER_NODE, chosen_executor
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.manager.views.stacks.host_access_warnings import host_access_warnings
from stackd.spec.stack import ContainerSpec, ServiceMode, TaskSpec
from tests.support.builders.engine import TEST_USER, ToyCluster, settings

ANN = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
DOCKER, PROCESS, UNREACHABLE_DOCKER = ("docker", "container"), ("process", "container"), ()


def a_cluster(*nodes, level=FEATURE_LEVEL):
    cluster = ToyCluster(nodes=0, level=level)
    cluster.submit(UpdateCluster(principal=TEST_USER, disallow=EVERYTHING))
    cluster.submit(PutUser(name="ann", role=UserRole.DEPLOYER, principal=TEST_USER))
    for executors in nodes:
        join(cluster, executors)
    return cluster


def join(cluster, executors, features=(LEVEL_6_SPECS,)):
    number = len(cluster.view.nodes) + 1
    cluster.alive.add(f"node{number}")
    cluster.describe_node(number, executors=executors, features=features)


def deploy(cluster, *, owner=TEST_USER, executor="", command=("serve",), image="v1", **fields):
    spec = TaskSpec(container=ContainerSpec(image=image, command=command), executor=executor)
    return cluster.deploy(("web", spec, settings(**fields)), principal=owner)


def choice(cluster):
    service = cluster.service()
    return chosen_executor(service, cluster.view.specs[service.spec].spec)


def hints(cluster):
    return " ".join(warning.hint for warning in host_access_warnings(cluster.view, "shop"))


def nodes_with_tasks(cluster):
    cluster.settle()
    return set(cluster.view.ledger.live_tasks_by_node(cluster.service().id))


@pytest.mark.parametrize(
    ("nodes", "options"),
    [
        ((PROCESS,), {"command": None}),
        ((PROCESS,), {"owner": ANN}),
        ((PROCESS,), {"owner": ANN, "executor": "auto"}),
        ((PROCESS, DOCKER), {}),
        ((PROCESS, UNREACHABLE_DOCKER), {}),
    ],
)
def test_new_service_runs_its_image(nodes, options):
    deploy(cluster := a_cluster(*nodes), **options)
    assert (choice(cluster), hints(cluster)) == ("container", "")


def test_admins_command_runs_directly_on_a_host_without_docker_and_warns_until_the_executor_is_set_explicitly():
    deploy(cluster := a_cluster(PROCESS))
    assert choice(cluster) == "process"
    assert "x-stackd: {executor: process}" in hints(cluster)
    deploy(cluster, executor="process")
    assert hints(cluster) == ""


@pytest.mark.parametrize(("executors", "expected"), [(PROCESS, "process"), (DOCKER, "container")])
def test_first_node_determines_the_executor_of_a_service_deployed_before_that_node_registered(executors, expected):
    deploy(cluster := a_cluster())
    join(cluster, executors)
    assert choice(cluster) == expected


def test_service_that_runs_directly_on_the_host_is_not_scheduled_on_a_new_docker_node_even_after_updates():
    deploy(cluster := a_cluster(PROCESS))
    join(cluster, DOCKER)
    deploy(cluster, image="v2", replicas=4)
    assert nodes_with_tasks(cluster) == {"node1"}
    deploy(cluster, mode=ServiceMode.REPLICATED_JOB)
    assert choice(cluster) == "process"


@pytest.mark.parametrize(
    ("nodes", "expected"), [((PROCESS,), "process"), ((DOCKER,), "container"), ((PROCESS, DOCKER), PER_NODE)]
)
def test_upgrade_keeps_the_executor_and_the_tasks_of_a_deployed_service(nodes, expected):
    deploy(cluster := a_cluster(*nodes, level=5), owner=ANN, replicas=2)
    cluster.settle()
    tasks = dict(cluster.view.tasks)
    cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    cluster.settle()
    assert dict(cluster.view.tasks) == tasks
    join(cluster, PROCESS)
    assert isinstance(deploy(cluster, owner=ANN, image="v2"), Applied)
    assert choice(cluster) == expected
    assert bool(hints(cluster)) == (expected != "container")


def test_deployer_cannot_make_a_new_or_existing_service_run_directly_on_the_host():
    cluster = a_cluster(PROCESS)
    refusal = deploy(cluster, owner=ANN, executor="process")
    assert isinstance(refusal, Rejected)
    assert "runs directly on the host, without an image, which is not allowed for ann" in refusal.message
    deploy(cluster)
    deploy(cluster, executor="container")
    assert isinstance(deploy(cluster, owner=ANN, executor="process"), Rejected)
    deploy(cluster, owner=ANN)
    assert choice(cluster) == "container"


def test_removing_an_explicit_executor_setting_restores_the_services_earlier_executor():
    deploy(cluster := a_cluster(PROCESS))
    deploy(cluster, executor="container")
    deploy(cluster)
    assert choice(cluster) == "process"


def test_older_node_without_docker_gets_no_task_that_it_would_run_on_the_host_instead_of_in_the_image():
    cluster = a_cluster(PROCESS)
    join(cluster, PROCESS, features=())
    join(cluster, DOCKER, features=())
    deploy(cluster, replicas=6)
    assert nodes_with_tasks(cluster) == {"node1", "node3"}
