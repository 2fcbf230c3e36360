"""Tests of isolation between sources: volumes, networks and host names stay with the source that claimed them first."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.base.ids import NodeId
from stackd.base.records import pairs
from stackd.engine.admit.inputs import (
    Applied,
    CreateService,
    PutSource,
    PutUser,
    Rejected,
    RemoveSource,
    Reply,
    RollbackService,
    SetSpec,
    StageContent,
    UpdateCluster,
    UpdateNode,
)
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.model import ENTRY_LABEL, Source, SpecRow
from stackd.engine.state.values import Principal, PrincipalKind, SourceKind, UserRole
from stackd.manager.views.stacks.warnings import warnings_of
from stackd.spec.stack import ContainerSpec, External, ExternalKind, Mount, MountType, Route, ServiceSettings, TaskSpec
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import NO_WAIT, TEST_USER, ToyCluster, settings
from tests.support.builders.network import FRONT, a_spec_on

ANN = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
CADDY = pairs({"caddy": "shop.test", "caddy.reverse_proxy": "{{upstreams 80}}"})
TRAEFIK = pairs(
    {
        "traefik.http.routers.web.rule": "Host(`shop.test`) && PathPrefix(`/login`)",
        "traefik.http.services.web.loadbalancer.server.port": "80",
    }
)


@pytest.fixture
def cluster() -> ToyCluster:
    """Return a cluster without `host` in its allowlist, with a deployer and the git sources a and b."""
    cluster = ToyCluster()
    cluster.submit(UpdateCluster(principal=TEST_USER, disallow=EVERYTHING))
    cluster.submit(PutUser(name="ann", role=UserRole.DEPLOYER, principal=TEST_USER))
    for name in "ab":
        cluster.submit(PutSource(source=Source(name=name, kind=SourceKind.GIT, location=f"/{name}"), principal=TEST_USER))
    return cluster


def a_task(*volumes: str, image: str = "v1", **fields: Any) -> TaskSpec:
    mounts = tuple(Mount(type=MountType.VOLUME, source=name, target=f"/{at}") for at, name in enumerate(volumes))
    return TaskSpec(container=ContainerSpec(image=image, mounts=mounts, **fields), restart=NO_WAIT)


def routed(*names: str) -> ServiceSettings:
    parts = (name.partition("/") for name in names)
    return settings(1, routes=tuple(Route(host=host, path=f"/{path}", port=80) for host, _, path in parts))


def push(
    cluster: ToyCluster,
    source: str,
    stack: str,
    spec: TaskSpec | None = None,
    wanted: ServiceSettings | None = None,
    **fields: Any,
) -> Reply:
    principal = Principal(kind=PrincipalKind.SOURCE, name=source) if source else TEST_USER
    service = ("web", spec or a_task(), wanted or settings(1))
    return cluster.deploy(service, stack=stack, source=source, principal=principal, **fields)


def code(reply: Reply) -> str:
    return "" if isinstance(reply, Applied) else reply.code


@pytest.mark.parametrize(
    ("held", "wanted", "refusal"),
    [
        ("shop_data", "shop_data", "policy.volume"),
        ("media", "media", "policy.volume"),
        ("shop_data", "shop_unused", "policy.volume"),
        ("shop_data", '{{"shop"}}_data', "policy.volume"),
        ("db-{{.Task.Slot}}", "db-1", "policy.volume"),
        ("{{.Service.Name}}-data", "shop_web-data", "policy.volume"),
        ("shop_data", "blog_data", ""),
        ("db-{{.Task.Slot}}", "db-cache", ""),
        ("{{.Service.Name}}-{{.Task.Slot}}", "{{.Service.Name}}-{{.Task.Slot}}", ""),
        ("{{.Task.ID}}", "{{.Task.ID}}", ""),
        ("{{.Node.Hostname}}_data", "blog_data", ""),
    ],
)
def test_volume_name_that_may_belong_to_another_git_source_is_refused(
    cluster: ToyCluster, held: str, wanted: str, refusal: str
) -> None:
    assert code(push(cluster, "a", "shop", a_task(held))) == ""
    assert code(push(cluster, "b", "blog", a_task(wanted))) == refusal
    assert ("blog" in cluster.view.stacks) == (not refusal)
    assert code(push(cluster, "a", "admin", a_task(held))) == ""


def test_error_for_a_volume_of_another_git_source_names_that_source_and_the_stack_file_key(cluster: ToyCluster) -> None:
    push(cluster, "a", "shop", a_task("shop_data"))
    reply = push(cluster, "b", "blog", a_task("shop_data"))
    assert isinstance(reply, Rejected)
    assert reply.message == 'blog_web uses the volume "shop_data", which belongs to source "a" (stack "shop")'
    assert [(one.stack, one.key) for one in reply.violations] == [("blog", "services.web.volumes./0")]


@pytest.mark.parametrize(
    ("held", "wanted", "refusal"),
    [
        ("shop.test", "shop.test", "deploy.route.conflict"),
        ("shop.test", "shop.test/login", "policy.route"),
        ("shop.test/api", "shop.test", "policy.route"),
        ("*.shop.test", "www.shop.test", "policy.route"),
        ("www.shop.test", "*.shop.test", "policy.route"),
        ("www.shop.test", "blog.shop.test", ""),
    ],
)
def test_route_on_a_host_name_of_another_git_source_is_refused(
    cluster: ToyCluster, held: str, wanted: str, refusal: str
) -> None:
    push(cluster, "a", "shop", wanted=routed(held))
    assert code(push(cluster, "b", "blog", wanted=routed(wanted))) == refusal


def test_only_the_git_source_that_owns_a_host_name_may_route_paths_below_it(cluster: ToyCluster) -> None:
    push(cluster, "a", "shop", wanted=routed("shop.test"))
    assert code(push(cluster, "b", "blog", wanted=settings(1, labels=TRAEFIK))) == "policy.route"
    assert code(push(cluster, "b", "blog", a_task(labels=TRAEFIK))) == "policy.route"
    assert code(push(cluster, "a", "login", wanted=settings(1, labels=TRAEFIK))) == ""


@pytest.mark.parametrize("first", [routed("shop.test"), settings(1, labels=CADDY)])
def test_service_cannot_take_over_a_newer_services_host_name_with_a_proxy_label_even_for_an_admin(
    cluster: ToyCluster, first: ServiceSettings
) -> None:
    push(cluster, "", "blog")
    push(cluster, "", "shop", wanted=first)
    assert code(push(cluster, "", "blog", wanted=settings(1, labels=CADDY))) == "deploy.route.conflict"


def test_routing_labels_in_one_stack_may_repeat_a_host_name_unless_ingress_serves_it(cluster: ToyCluster) -> None:
    def deploy(*names: str) -> str:
        return code(cluster.deploy(*((name, a_task(), settings(1, labels=CADDY)) for name in names)))

    assert (deploy("web", "api"), deploy("web", "api", "admin")) == ("", "")
    cluster.submit(UpdateNode(id=NodeId("node1"), labels=pairs({ENTRY_LABEL: "on"}), principal=TEST_USER))
    assert (deploy("web", "api"), deploy("web", "api", "admin")) == ("", "deploy.route.conflict")


def test_renamed_stack_keeps_its_volume_and_host_name(cluster: ToyCluster) -> None:
    push(cluster, "a", "shop", a_task("shop_data"), routed("shop.test"))
    assert code(push(cluster, "a", "store", a_task("shop_data"), routed("shop.test"), prune=("shop",))) == ""


def test_deployer_cannot_manually_take_a_volume_or_host_name_of_a_stack_synced_from_git(cluster: ToyCluster) -> None:
    push(cluster, "a", "shop", a_task("shop_data"), routed("shop.test"))
    push(cluster, "", "blog")
    for spec, wanted, refusal in (
        (a_task("shop_data"), settings(1), "policy.volume"),
        (a_task(), settings(1, labels=TRAEFIK), "policy.route"),
        (a_task(), routed("shop.test"), "deploy.route.conflict"),
    ):
        digest = spec_digest(spec)
        cluster.submit(StageContent(specs=(SpecRow(digest=digest, spec=spec),)))
        assert code(cluster.submit(SetSpec(name="blog_web", spec=digest, settings=wanted, principal=ANN))) == refusal
        assert code(cluster.submit(CreateService(name="new", stack="", spec=digest, settings=wanted, principal=ANN))) == refusal


def test_rollback_cannot_take_back_a_host_name_that_was_given_up(cluster: ToyCluster) -> None:
    push(cluster, "", "blog", wanted=routed("shop.test"))
    push(cluster, "", "blog")
    cluster.settle()
    assert code(push(cluster, "a", "shop", wanted=routed("shop.test"))) == ""
    assert code(cluster.submit(RollbackService(name="blog_web", principal=ANN))) == "deploy.route.conflict"


def test_host_name_stays_reserved_while_an_update_can_roll_back_to_it(cluster: ToyCluster) -> None:
    push(cluster, "a", "shop", wanted=routed("shop.test"))
    cluster.settle()
    push(cluster, "a", "shop", a_task(image="v2"))
    assert code(push(cluster, "b", "blog", wanted=routed("shop.test"))) == "policy.route"
    cluster.settle()
    assert code(push(cluster, "b", "blog", wanted=routed("shop.test"))) == ""


def test_sharing_between_git_sources_that_is_no_longer_allowed_warns_and_cannot_be_extended(cluster: ToyCluster) -> None:
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=EVERYTHING))
    push(cluster, "a", "shop", a_task("shop_data"), routed("shop.test"))
    assert not warnings_of(cluster.view, "shop")
    assert code(push(cluster, "b", "blog", a_task("shop_data"), routed("shop.test/blog"))) == ""
    cluster.submit(UpdateCluster(principal=TEST_USER, disallow=EVERYTHING))
    assert code(push(cluster, "b", "blog", a_task("shop_data", image="v2"), routed("shop.test/blog", "shop.test/blog/x"))) == ""
    assert [one.message for one in warnings_of(cluster.view, "blog")] == [
        'blog_web shares the volume "shop_data" with shop_web of source "a"',
        'blog_web shares the host name "shop.test" with shop_web of source "a"',
    ]
    assert code(push(cluster, "b", "blog", wanted=routed("shop.test/blog", "shop.test/login"))) == "policy.route"
    assert code(push(cluster, "a", "api", a_task("shop_data"), routed("shop.test/api"))) == ""


def test_network_from_another_git_source_can_be_joined_as_external_but_not_defined(cluster: ToyCluster) -> None:
    spec, defined = a_spec_on(FRONT.name), {"networks": (FRONT,)}
    external = {"externals": (External(kind=ExternalKind.NETWORK, name=FRONT.name),)}
    push(cluster, "a", "shop", spec, objects=defined)
    push(cluster, "a", "admin", spec, objects=external)
    assert code(push(cluster, "b", "blog", spec, objects=defined)) == "deploy.object.owned"
    assert code(push(cluster, "b", "blog", spec, objects=external)) == ""
    push(cluster, "a", "shop")
    assert cluster.view.networks.get(FRONT.name).removing
    assert code(push(cluster, "b", "blog", spec, objects=defined)) == "deploy.object.owned"
    assert code(push(cluster, "a", "admin", spec, objects=defined)) == ""


@pytest.mark.parametrize("name", ["shop_data", "shop_{{.Node.Hostname}}"])
def test_volume_of_a_removed_stack_belongs_to_its_git_source_until_that_source_is_removed(
    cluster: ToyCluster, name: str
) -> None:
    push(cluster, "a", "shop", a_task("shop_data"))
    cluster.settle()
    push(cluster, "a", "blog", prune=("shop",))
    cluster.until(lambda: len(cluster.services()) == 1)
    refused = push(cluster, "b", "other", a_task(name))
    assert isinstance(refused, Rejected)
    assert 'belongs to source "a" (a removed service)' in refused.message
    assert isinstance(push(cluster, "a", "store", a_task("shop_data")), Applied)
    push(cluster, "a", "blog", prune=("store",))
    cluster.submit(RemoveSource(name="a", principal=TEST_USER))
    cluster.rounds(5)
    assert isinstance(push(cluster, "b", "other", a_task(name)), Applied)


def test_source_cannot_give_a_service_the_full_name_of_another_sources_service(cluster: ToyCluster) -> None:
    def deploy_shop(source: str, image: str = "v1") -> str:
        principal = Principal(kind=PrincipalKind.SOURCE, name=source)
        service = ("admin_web", a_task(image=image), settings(1))
        return code(cluster.deploy(service, stack="shop", source=source, principal=principal))

    push(cluster, "a", "shop_admin")
    assert deploy_shop("b") == "service.exists"
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=EVERYTHING))
    assert deploy_shop("b") == ""
    cluster.submit(UpdateCluster(principal=TEST_USER, disallow=EVERYTHING))
    assert deploy_shop("b", "v2") == ""


@pytest.mark.parametrize(("held", "wanted"), [("db-", "db-eu-"), ("db-eu-", "db-")])
def test_volume_templates_of_two_sources_conflict_if_either_prefix_extends_the_other(cluster, held, wanted):
    assert code(push(cluster, "a", "shop", a_task(held + "{{.Node.Hostname}}"))) == ""
    assert code(push(cluster, "b", "blog", a_task(wanted + "{{.Node.Hostname}}"))) == "policy.volume"
