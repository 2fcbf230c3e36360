"""Tests of host access at admission: allowlists for deployers and git sources, and permissions of existing services."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.base.ids import BlobDigest
from stackd.engine.admit.inputs import (
    Applied,
    ForceUpdate,
    PutSource,
    PutUser,
    Rejected,
    Reply,
    RollbackService,
    ScaleService,
    SetSpec,
    StageContent,
    UpdateCluster,
)
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.model import Blob, Secret, Source, SpecRow, Stack
from stackd.engine.state.values import Owner, Principal, PrincipalKind, SourceKind, UserRole
from stackd.manager.views.hints import missing_host_entry_hint
from stackd.manager.views.stacks.warnings import warnings_of
from stackd.spec.stack import ContainerSpec, FileRef, Mount, MountType, TaskSpec
from stackd.spec.stack.digest import spec_digest
from tests.support.builders.engine import NO_WAIT, TEST_USER, ToyCluster, settings

ANN = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
ROOT = Principal(kind=PrincipalKind.CERTIFICATE, name="root")
REPOSITORY = Principal(kind=PrincipalKind.SOURCE, name="main")
SOCKET = "/var/run/docker.sock"


@pytest.fixture
def cluster() -> ToyCluster:
    """Return a cluster that allows /srv and has a deployer, an admin and a git source."""
    cluster = ToyCluster()
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=("/srv",), disallow=EVERYTHING))
    cluster.submit(PutUser(name="ann", role=UserRole.DEPLOYER, principal=TEST_USER))
    cluster.submit(PutUser(name="root", role=UserRole.ADMIN, principal=TEST_USER))
    follow(cluster)
    return cluster


def follow(cluster: ToyCluster, kind: SourceKind = SourceKind.GIT, **fields: Any) -> Reply:
    source = Source(name="main", kind=kind, location="/repo", **fields)
    return cluster.submit(PutSource(source=source, principal=TEST_USER))


def a_bind(*paths: str, image: str = "v1", **fields: Any) -> TaskSpec:
    mounts = tuple(Mount(type=MountType.BIND, source=path, target=path) for path in paths)
    return TaskSpec(container=ContainerSpec(image=image, mounts=mounts, **fields), restart=NO_WAIT)


def deploy(cluster: ToyCluster, principal: Principal, spec: TaskSpec, replicas: int = 1) -> Reply:
    source = principal.name if principal.kind is PrincipalKind.SOURCE else ""
    return cluster.deploy(("web", spec, settings(replicas)), principal=principal, source=source)


def set_spec(cluster: ToyCluster, principal: Principal, spec: TaskSpec, replicas: int = 1) -> Reply:
    digest = spec_digest(spec)
    cluster.submit(StageContent(specs=(SpecRow(digest=digest, spec=spec),)))
    return cluster.submit(SetSpec(name="shop_web", spec=digest, settings=settings(replicas), principal=principal))


def test_deployer_is_told_all_forbidden_host_paths_and_privileges_and_nothing_is_deployed(cluster: ToyCluster) -> None:
    reply = deploy(cluster, ANN, a_bind("/srv/a", SOCKET, privileged=True))
    assert isinstance(reply, Rejected)
    assert reply.message == f"shop_web bind-mounts {SOCKET}, which is not allowed for ann (deployer) (and 1 more)"
    assert [(one.code, one.stack, one.key) for one in reply.violations] == [
        ("policy.path", "shop", f"services.web.volumes.{SOCKET}"),
        ("policy.host", "shop", "services.web.privileged"),
    ]
    assert f"`stackd cluster update --allow-add {SOCKET}`" in reply.hint
    assert not cluster.view.services


def test_deployer_can_bind_mount_an_allowed_path(cluster: ToyCluster) -> None:
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=(SOCKET,)))
    assert isinstance(deploy(cluster, ANN, a_bind("/srv/a", SOCKET)), Applied)
    assert cluster.service().allowed == ("/srv", SOCKET)


@pytest.mark.parametrize("principal", [TEST_USER, ROOT])
def test_admins_and_local_socket_users_may_use_all_host_paths_and_privileges(cluster: ToyCluster, principal: Principal) -> None:
    assert isinstance(deploy(cluster, principal, a_bind("/", privileged=True)), Applied)
    assert cluster.service().allowed == EVERYTHING


def test_admin_with_a_deployer_certificate_is_restricted_as_a_deployer(cluster: ToyCluster) -> None:
    reply = cluster.deploy(("web", a_bind(SOCKET), settings()), principal=ROOT, role=UserRole.DEPLOYER)
    assert isinstance(reply, Rejected)
    assert "which is not allowed for root (deployer)" in reply.message


def test_cluster_host_path_allowlist_restricts_stacks_from_git_but_not_from_a_directory(cluster: ToyCluster) -> None:
    reply = deploy(cluster, REPOSITORY, a_bind(SOCKET))
    assert isinstance(reply, Rejected)
    assert 'which is not allowed for source "main"' in reply.message
    follow(cluster, SourceKind.DIRECTORY)
    assert isinstance(deploy(cluster, REPOSITORY, a_bind(SOCKET)), Applied)


def test_host_path_allowlist_of_a_git_source_replaces_that_of_the_cluster(cluster: ToyCluster) -> None:
    follow(cluster, allowed=("/var/run//docker.sock",))
    assert isinstance(deploy(cluster, REPOSITORY, a_bind(SOCKET)), Applied)
    reply = deploy(cluster, REPOSITORY, a_bind("/srv/a"))
    assert isinstance(reply, Rejected)
    assert f"`stackd source update main --allow {SOCKET} --allow /srv/a`" in reply.hint
    assert isinstance(follow(cluster, allowed=("srv",)), Rejected)


@pytest.mark.parametrize("spec", [a_bind("/"), a_bind("/var/lib"), a_bind(privileged=True)])
def test_host_is_advised_for_the_source_alone_and_with_its_variables(cluster: ToyCluster, spec: TaskSpec) -> None:
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=("env:REGION",)))
    reply = deploy(cluster, REPOSITORY, spec)
    assert isinstance(reply, Rejected)
    assert "`stackd source update main --allow env:REGION --allow host`; that gives everybody who can push" in reply.hint
    reply = deploy(cluster, ANN, spec)
    assert isinstance(reply, Rejected)
    assert reply.hint.startswith("ask an admin to make this change")


def test_allowed_path_that_nodes_reject_is_still_admitted_and_gets_the_hint_for_host(cluster: ToyCluster) -> None:
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=("/",)))
    assert isinstance(deploy(cluster, REPOSITORY, a_bind("/")), Applied)
    assert "`stackd source update main --allow host`" in missing_host_entry_hint(cluster.view, cluster.service())
    follow(cluster, allowed=EVERYTHING)
    deploy(cluster, REPOSITORY, a_bind("/"))
    assert missing_host_entry_hint(cluster.view, cluster.service()) == ""


def test_deployer_can_scale_force_update_and_roll_back_an_admin_service(cluster: ToyCluster) -> None:
    deploy(cluster, ROOT, a_bind(SOCKET))
    deploy(cluster, ROOT, a_bind("/srv/a"))
    for command in (
        ScaleService(name="shop_web", replicas=2, principal=ANN),
        ForceUpdate(name="shop_web", principal=ANN),
        RollbackService(name="shop_web", principal=ANN),
    ):
        assert isinstance(cluster.submit(command), Applied)
    assert cluster.service().allowed == EVERYTHING


def test_changing_a_spec_requires_permission_for_the_host_paths_and_privileges_it_uses(cluster: ToyCluster) -> None:
    deploy(cluster, ROOT, a_bind(SOCKET))
    for change in (deploy, set_spec):
        reply = change(cluster, ANN, a_bind(SOCKET, image="v2"))
        assert isinstance(reply, Rejected)
        assert reply.code == "policy.path"
    assert isinstance(deploy(cluster, ANN, a_bind(SOCKET), replicas=3), Applied)
    assert isinstance(set_spec(cluster, ANN, cluster.view.specs[cluster.service().spec].spec, replicas=4), Applied)
    assert cluster.service().allowed == EVERYTHING


def test_rollback_restores_the_host_path_allowlist_of_the_previous_spec(cluster: ToyCluster) -> None:
    deploy(cluster, ANN, a_bind("/srv/a"))
    deploy(cluster, ROOT, a_bind(SOCKET))
    cluster.submit(RollbackService(name="shop_web", principal=ROOT))
    assert cluster.service().allowed == ("/srv",)
    cluster.submit(RollbackService(name="shop_web", principal=ANN))
    assert cluster.service().allowed == EVERYTHING


def test_admin_redeploy_of_the_same_spec_grants_full_access_and_replaces_no_task(cluster: ToyCluster) -> None:
    deploy(cluster, ANN, a_bind("/srv/a"))
    cluster.settle()
    tasks = cluster.tasks()
    deploy(cluster, ROOT, a_bind("/srv/a"))
    cluster.settle()
    assert cluster.service().allowed == EVERYTHING
    assert cluster.tasks() == tasks


def test_shrinking_the_allowlist_does_not_affect_running_services(cluster: ToyCluster) -> None:
    deploy(cluster, REPOSITORY, a_bind("/srv/a"))
    cluster.submit(UpdateCluster(principal=TEST_USER, disallow=("/srv",)))
    assert isinstance(deploy(cluster, REPOSITORY, a_bind("/srv/a"), replicas=2), Applied)
    assert cluster.service().allowed == ("/srv",)
    assert isinstance(deploy(cluster, REPOSITORY, a_bind("/srv/a", image="v2")), Rejected)


def test_git_sync_applies_a_narrowed_host_path_allowlist_to_an_unchanged_service(cluster: ToyCluster) -> None:
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=EVERYTHING))
    deploy(cluster, REPOSITORY, a_bind("/srv/a"))
    assert "host" in cluster.service().allowed
    cluster.submit(UpdateCluster(principal=TEST_USER, disallow=EVERYTHING))
    deploy(cluster, REPOSITORY, a_bind("/srv/a"))
    assert cluster.service().allowed == ("/srv",)


def test_git_commit_planned_by_an_admin_uses_the_host_path_allowlist_of_its_git_source(cluster: ToyCluster) -> None:
    reply = cluster.deploy(("web", a_bind(SOCKET), settings()), source="main", principal=ROOT)
    assert isinstance(reply, Rejected)
    assert 'source "main"' in reply.message


def test_cluster_without_an_allowlist_allows_all_host_paths_and_privileges() -> None:
    cluster = ToyCluster()
    cluster.submit(PutUser(name="ann", role=UserRole.DEPLOYER, principal=TEST_USER))
    assert isinstance(deploy(cluster, ANN, a_bind("/", privileged=True)), Applied)


def test_disallowing_a_path_covered_by_a_broader_entry_is_rejected(cluster: ToyCluster) -> None:
    reply = cluster.submit(UpdateCluster(principal=TEST_USER, disallow=("/srv/a",)))
    assert isinstance(reply, Rejected)
    assert reply.message == "cannot disallow /srv/a: it is covered by /srv"
    assert isinstance(cluster.submit(UpdateCluster(principal=TEST_USER, disallow=("/data",))), Applied)


def test_allowlist_with_too_many_entries_is_rejected(cluster: ToyCluster) -> None:
    many = tuple(f"/data/{number}" for number in range(200))
    reply = cluster.submit(UpdateCluster(principal=TEST_USER, allow=many))
    assert isinstance(reply, Rejected)
    assert cluster.view.cluster.allowed == ("/srv",)


def test_mounting_files_from_git_needs_no_host_permission(cluster: ToyCluster) -> None:
    mount = Mount(type=MountType.BIND, source="./html", target="/www", read_only=True, content="a1" * 32)
    spec = TaskSpec(container=ContainerSpec(image="v1", mounts=(mount,)), restart=NO_WAIT)
    assert isinstance(deploy(cluster, REPOSITORY, spec), Applied)


def test_stack_may_use_a_manually_created_secret_but_not_one_from_another_git_source(cluster: ToyCluster) -> None:
    def secret(name: str, stack: str) -> Secret:
        return Secret(name=name, id=name, digest=BlobDigest("d"), created_at=cluster.now, updated_at=cluster.now, stack=stack)

    def reading(name: str) -> TaskSpec:
        ref = FileRef(source=name, target=f"/run/secrets/{name}", digest=BlobDigest("d"))
        return TaskSpec(container=ContainerSpec(image="v1", secrets=(ref,)), restart=NO_WAIT)

    owner = Stack(name="db", owner=Owner(source="main"), created_at=cluster.now, updated_at=cluster.now)
    cluster.put(owner, secret("db_pw", "db"), secret("shared", ""), Blob(digest=BlobDigest("d"), data=b"", sealed=True))
    reply = deploy(cluster, ANN, reading("db_pw"))
    assert isinstance(reply, Rejected)
    assert reply.code == "policy.secret"
    assert reply.message == 'shop_web uses the secret "db_pw" of the stack "db", which is not allowed for ann (deployer)'
    assert isinstance(deploy(cluster, ANN, reading("shared")), Applied)
    assert isinstance(deploy(cluster, ROOT, reading("db_pw")), Applied)
    assert not warnings_of(cluster.view, "shop")
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=EVERYTHING))
    (warning,) = warnings_of(cluster.view, "shop")
    assert warning.message == 'shop_web uses the secret "db_pw" of the stack "db"'


def test_stack_can_use_a_secret_of_another_stack_from_the_same_git_source(cluster: ToyCluster) -> None:
    owner = Stack(name="db", owner=Owner(source="main"), created_at=cluster.now, updated_at=cluster.now)
    secret = Secret(name="pw", id="pw", digest=BlobDigest("d"), created_at=cluster.now, updated_at=cluster.now, stack="db")
    cluster.put(owner, secret, Blob(digest=BlobDigest("d"), data=b"", sealed=True))
    ref = FileRef(source="pw", target="/run/secrets/pw", digest=BlobDigest("d"))
    spec = TaskSpec(container=ContainerSpec(image="v1", secrets=(ref,)), restart=NO_WAIT)
    assert isinstance(deploy(cluster, REPOSITORY, spec), Applied)
