"""Clusters of nodes with and without Docker, and a service with a command."""

from __future__ import annotations

from stackd.engine.admit.inputs import PutUser, UpdateCluster
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.spec.stack import ContainerSpec, TaskSpec
from tests.support.builders.engine import TEST_USER, ToyCluster, settings

ANN = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
DOCKER, PROCESS, UNREACHABLE_DOCKER = ("docker", "container"), ("process", "container"), ()


def a_cluster(*nodes):
    cluster = ToyCluster(nodes=0)
    cluster.submit(UpdateCluster(principal=TEST_USER, disallow=EVERYTHING))
    cluster.submit(PutUser(name="ann", role=UserRole.DEPLOYER, principal=TEST_USER))
    for executors in nodes:
        join(cluster, executors)
    return cluster


def join(cluster, executors):
    number = len(cluster.view.nodes) + 1
    cluster.alive.add(f"node{number}")
    cluster.describe_node(number, executors=executors)


def deploy(cluster, *, owner=TEST_USER, executor="", command=("serve",), image="v1", **fields):
    spec = TaskSpec(container=ContainerSpec(image=image, command=command), executor=executor)
    return cluster.deploy(("web", spec, settings(**fields)), principal=owner)


def choice(cluster):
    service = cluster.service()
    return chosen_executor(service, cluster.view.specs[service.spec].spec)
