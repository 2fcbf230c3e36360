"""Tests of which socket a service gets for a mount of /var/run/docker.sock."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import Applied, PutUser, Rejected, UpdateCluster
from stackd.engine.state.model import SpecRow
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.spec.stack import BackupSettings, ContainerSpec, Mount, MountType, TaskSpec
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import TEST_USER, ToyCluster, settings

ANN = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")


def a_proxy(image="v1", source="/var/run/docker.sock", **fields):
    mount = Mount(type=MountType.BIND, source=source, target="/docker.sock")
    return TaskSpec(container=ContainerSpec(image=image, mounts=(mount,)), **fields)


def socket_of(cluster):
    return cluster.view.specs[cluster.service().spec].spec.docker_socket


@pytest.mark.parametrize(
    ("source", "socket"), [("/var/run/docker.sock", "cluster"), ("/run//docker.sock", "cluster"), ("/a", "")]
)
def test_new_service_that_mounts_docker_sock_gets_the_clusters_api_socket_and_redeploying_changes_nothing(source, socket):
    cluster = ToyCluster()
    cluster.run(a_proxy(source=source))
    before = cluster.service()
    cluster.run(a_proxy(source=source))
    assert (socket_of(cluster), cluster.service()) == (socket, before)


def test_service_deployed_before_the_upgrade_keeps_docker_engines_socket_until_it_requests_the_clusters():
    cluster = ToyCluster()
    cluster.run(a_proxy())
    cluster.put(SpecRow(digest=spec_digest(a_proxy()), spec=a_proxy()), replace(cluster.service(), spec=spec_digest(a_proxy())))
    cluster.new_leader()
    cluster.run(a_proxy("v2"))
    assert socket_of(cluster) == ""
    cluster.run(a_proxy("v2", docker_socket="cluster"))
    assert socket_of(cluster) == "cluster"


def test_label_selects_which_docker_socket_is_mounted_and_removing_it_restores_the_default():
    cluster = ToyCluster()
    cluster.run(a_proxy(), settings(labels=(("stackd.docker_socket", "engine"),)))
    assert socket_of(cluster) == "engine"
    reply = cluster.deploy(("web", a_proxy(), settings(labels=(("stackd.docker_socket", "both"),))))
    assert getattr(reply, "code", "") == "service.docker_socket"
    cluster.run(a_proxy())
    assert socket_of(cluster) == "cluster"


def test_deployer_without_access_to_the_docker_socket_cannot_gain_it_by_changing_a_services_settings():
    cluster = ToyCluster()
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=("/srv",), disallow=("host",)))
    cluster.submit(PutUser(name="ann", role=UserRole.DEPLOYER, principal=TEST_USER))
    assert isinstance(cluster.deploy(("web", a_proxy(), settings()), principal=ANN), Rejected)
    cluster.run(a_proxy())
    assert isinstance(cluster.deploy(("web", a_proxy(), settings(2)), principal=ANN), Applied)
    labelled = msgspec.structs.replace(settings(), labels=(("a", "b"),))
    for wanted in (labelled, settings(backup=BackupSettings(schedule="@daily", before="id"))):
        reply = cluster.deploy(("web", a_proxy(), wanted), principal=ANN)
        assert getattr(reply, "code", "") == "policy.path"
