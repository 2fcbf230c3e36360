"""A service that names no executor runs its image, and a deployed service keeps its meaning."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import CreateService, Rejected, StageContent
from stackd.engine.state.model import SpecRow
from stackd.engine.state.services.executor_choice import PER_NODE
from stackd.manager.views.stacks.host_access_warnings import host_access_warnings
from stackd.spec.stack import ContainerSpec, ServiceMode, TaskSpec
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import TEST_USER, settings
from tests.unit.engine.services.default_executor_support import (
    ANN,
    DOCKER,
    PROCESS,
    UNREACHABLE_DOCKER,
    a_cluster,
    choice,
    deploy,
    join,
)


def hints(cluster):
    return " ".join(warning.hint for warning in host_access_warnings(cluster.view, "shop"))


def nodes_with_tasks(cluster):
    cluster.settle()
    return set(cluster.view.ledger.live_tasks_by_node(cluster.service().id))


@pytest.mark.parametrize(
    ("nodes", "options"),
    [
        ((PROCESS,), {}),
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


def test_service_that_is_deployed_before_any_node_has_registered_runs_its_image():
    deploy(cluster := a_cluster())
    join(cluster, PROCESS)
    assert choice(cluster) == "container"


def test_service_that_is_created_by_hand_runs_its_image():
    cluster = a_cluster(PROCESS)
    spec = TaskSpec(container=ContainerSpec(image="v1", command=("serve",)))
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),)))
    cluster.submit(
        CreateService(stack="shop", name="shop_web", spec=spec_digest(spec), settings=settings(), principal=TEST_USER)
    )
    assert choice(cluster) == "container"


@pytest.mark.parametrize(("executor", "expected"), [("process", "process"), ("auto", PER_NODE)])
def test_command_runs_on_the_host_only_while_its_spec_asks_for_that(executor, expected):
    deploy(cluster := a_cluster(PROCESS), executor=executor)
    assert (choice(cluster), hints(cluster)) == (expected, "")
    deploy(cluster)
    assert choice(cluster) == "container"


def a_cluster_with_a_stored_host_default():
    deploy(cluster := a_cluster(PROCESS))
    cluster.put(replace(cluster.service(), default_executor="process"))
    return cluster


def test_service_with_a_stored_host_default_warns_until_its_spec_names_the_executor():
    cluster = a_cluster_with_a_stored_host_default()
    assert choice(cluster) == "process"
    assert "x-stackd: {executor: process}" in hints(cluster)
    deploy(cluster, executor="process")
    assert hints(cluster) == ""


def test_service_that_runs_directly_on_the_host_is_not_scheduled_on_a_new_docker_node_even_after_updates():
    cluster = a_cluster_with_a_stored_host_default()
    join(cluster, DOCKER)
    deploy(cluster, image="v2", replicas=4)
    assert nodes_with_tasks(cluster) == {"node1"}
    deploy(cluster, mode=ServiceMode.REPLICATED_JOB)
    assert choice(cluster) == "process"


def test_deployer_cannot_make_a_new_or_existing_service_run_directly_on_the_host():
    refusal = deploy(a_cluster(PROCESS), owner=ANN, executor="process")
    assert isinstance(refusal, Rejected)
    assert "runs directly on the host, without an image, which is not allowed for ann" in refusal.message
    cluster = a_cluster_with_a_stored_host_default()
    deploy(cluster, executor="container")
    assert isinstance(deploy(cluster, owner=ANN, executor="process"), Rejected)
    deploy(cluster, owner=ANN)
    assert choice(cluster) == "container"


@pytest.mark.parametrize(("image", "expected"), [("v1", "process"), ("v2", "container")])
def test_once_a_spec_has_named_an_executor_only_a_return_to_the_previous_spec_runs_on_the_host(image, expected):
    cluster = a_cluster_with_a_stored_host_default()
    cluster.settle()
    deploy(cluster, executor="container")
    deploy(cluster, image=image)
    assert choice(cluster) == expected
