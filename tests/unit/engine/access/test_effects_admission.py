"""Tests that every way to change what a service runs needs the host access of that service."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from stackd.base.errors import Refused
from stackd.engine.admit.inputs import (
    Applied,
    CreateFile,
    CreateNetwork,
    PutSource,
    PutUser,
    Rejected,
    Reply,
    SetImages,
    StageContent,
    UpdateCluster,
    UpdateFile,
)
from stackd.engine.admit.policy.effects import check_volume_change
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.model import Blob, Source
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, PushedImage, SourceKind, UserRole
from stackd.manager.views.stacks.warnings import warnings_of
from stackd.spec.stack import (
    BackupSettings,
    ContainerSpec,
    External,
    ExternalKind,
    FileRef,
    Mount,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    ServiceSettings,
    TaskSpec,
)
from stackd.spec.stack.digest import blob_digest
from tests.support.builders.engine import NO_WAIT, TEST_USER, ToyCluster, settings

ANN = Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
ROOT = Principal(kind=PrincipalKind.CERTIFICATE, name="root")
DATA = Mount(type=MountType.VOLUME, source="data", target="/data")
HOOK = BackupSettings(schedule="* * * * *", before="true")
LAN = NetworkSpec(name="lan", driver="macvlan")

Change = Callable[[ToyCluster, TaskSpec, Principal], Reply]


@pytest.fixture
def cluster() -> ToyCluster:
    """Return a cluster that allows /srv and has a deployer, an admin, a config and a secret."""
    cluster = ToyCluster()
    cluster.submit(UpdateCluster(principal=TEST_USER, allow=("/srv",), disallow=EVERYTHING))
    cluster.submit(PutUser(name="ann", role=UserRole.DEPLOYER, principal=TEST_USER))
    cluster.submit(PutUser(name="root", role=UserRole.ADMIN, principal=TEST_USER))
    for kind in (ExternalKind.CONFIG, ExternalKind.SECRET):
        cluster.submit(CreateFile(kind=kind, file=staged(cluster, b"old"), principal=TEST_USER))
    return cluster


def staged(cluster: ToyCluster, data: bytes) -> FileManifest:
    cluster.submit(StageContent(blobs=(Blob(digest=blob_digest(data), data=data),)))
    return FileManifest(name="script", digest=blob_digest(data))


def plain(image: str = "other", networks: tuple[NetworkAttachment, ...] = (), **fields: Any) -> TaskSpec:
    return TaskSpec(container=ContainerSpec(image=image, **fields), restart=NO_WAIT, networks=networks)


def an_agent(**fields: Any) -> TaskSpec:
    script = (FileRef(source="script", target="/script"),)
    return plain("docker.io/library/agent", mounts=(DATA,), configs=script, secrets=script, **fields)


def deploy(cluster: ToyCluster, who: Principal, spec: TaskSpec, stack: str = "shop", **fields: Any) -> Reply:
    return cluster.deploy(("web", spec, settings(**fields)), principal=who, stack=stack)


def update(kind: ExternalKind) -> Change:
    return lambda cluster, _, who: cluster.submit(UpdateFile(kind=kind, file=staged(cluster, b"new"), principal=who))


def push(name: str, *archive_names: str) -> Change:
    def change(cluster: ToyCluster, _: TaskSpec, who: Principal) -> Reply:
        image = PushedImage(name=name, content="a1" * 32, size_bytes=1, pushed_at=cluster.now)
        return cluster.submit(SetImages(images=(image,), archive_names=archive_names, principal=who))

    return change


def remove_image(cluster: ToyCluster, spec: TaskSpec, who: Principal) -> Reply:
    push("agent:latest")(cluster, spec, ROOT)
    return cluster.submit(SetImages(removed=("agent:latest",), principal=who))


def adopt_config(cluster: ToyCluster, _: TaskSpec, who: Principal) -> Reply:
    return cluster.deploy(stack="other", principal=who, objects={"configs": (staged(cluster, b"new"),)}, adopt=True)


def hook_on_shared_volume(cluster: ToyCluster, _: TaskSpec, who: Principal) -> Reply:
    return deploy(cluster, who, plain(mounts=(msgspec.structs.replace(DATA, read_only=True),)), "other", backup=HOOK)


CHANGES: dict[str, Change] = {
    "hook": lambda cluster, spec, who: deploy(cluster, who, spec, backup=HOOK),
    "hook with a harmless spec": lambda cluster, _, who: deploy(cluster, who, plain(mounts=(DATA,)), backup=HOOK),
    "hook on a shared volume": hook_on_shared_volume,
    "labels": lambda cluster, spec, who: deploy(cluster, who, spec, labels=(("a", "b"),)),
    "config": update(ExternalKind.CONFIG),
    "secret": update(ExternalKind.SECRET),
    "adopted config": adopt_config,
    "pushed image": push("agent:latest"),
    "name inside an archive": push("other:1", "agent:latest"),
    "removed image": remove_image,
    "volume": lambda cluster, _, who: deploy(cluster, who, plain(mounts=(DATA,)), "other"),
}


@pytest.mark.parametrize("name", CHANGES)
def test_change_to_a_privileged_service_is_refused_for_a_deployer_but_not_for_an_admin(cluster: ToyCluster, name: str) -> None:
    spec = an_agent(privileged=True)
    deploy(cluster, ROOT, spec)
    before = cluster.service()
    reply = CHANGES[name](cluster, spec, ANN)
    assert isinstance(reply, Rejected)
    assert "shop_web requests privileged mode, which is not allowed for ann (deployer)" in reply.message
    assert cluster.service() == before
    assert isinstance(CHANGES[name](cluster, spec, ROOT), Applied)


@pytest.mark.parametrize("name", CHANGES)
def test_deployer_role_may_change_a_service_that_uses_no_host_paths_or_privileges(cluster: ToyCluster, name: str) -> None:
    deploy(cluster, ROOT, an_agent())
    assert isinstance(CHANGES[name](cluster, an_agent(), ANN), Applied)


@pytest.mark.parametrize("name", ["hook", "config"])
@pytest.mark.parametrize(("owner", "expected"), [(ROOT, Rejected), (ANN, Applied)])
def test_deployer_may_change_a_service_run_without_docker_unless_it_can_read_the_hosts_whole_file_system(
    cluster: ToyCluster, name: str, owner: Principal, expected: type
) -> None:
    cluster.describe_node(1, executors=("process",))
    deploy(cluster, owner, spec := an_agent(command=("sh", "/script")))
    cluster.put(msgspec.structs.replace(cluster.service(), default_executor="process"))
    cluster.new_leader()
    assert isinstance(CHANGES[name](cluster, spec, ANN), expected)


def test_deployer_cannot_push_an_image_that_a_privileged_service_would_roll_back_to(cluster: ToyCluster) -> None:
    deploy(cluster, ROOT, an_agent(privileged=True))
    deploy(cluster, ANN, plain())
    cluster.settle()
    assert isinstance(push("agent:latest")(cluster, plain(), ANN), Rejected)


def test_deployer_cannot_push_an_image_that_a_privileged_service_mounts(cluster: ToyCluster) -> None:
    deploy(cluster, ROOT, plain(privileged=True, mounts=(Mount(type=MountType.IMAGE, source="tools", target="/bin"),)))
    assert isinstance(push("tools:latest")(cluster, plain(), ANN), Rejected)
    assert isinstance(push("tools:2")(cluster, plain(), ANN), Applied)


def deploy_in_an_earlier_commit(cluster: ToyCluster, spec: TaskSpec) -> None:
    source = Source(name="infra", kind=SourceKind.GIT, location="https://git.test/one", allowed=EVERYTHING)
    cluster.submit(PutSource(source=source, principal=TEST_USER))
    externals = tuple(External(kind=kind, name="script") for kind in (ExternalKind.CONFIG, ExternalKind.SECRET))
    infra = {"source": "infra", "principal": Principal(kind=PrincipalKind.SOURCE, name="infra")}
    cluster.deploy(("web", spec, settings()), objects={"externals": externals}, **infra)
    cluster.deploy(("other", plain(), settings()), **infra)
    cluster.settle()
    assert [service.name for service in cluster.services()] == ["shop_other"]


@pytest.mark.parametrize("name", ["pushed image", "config", "secret", "volume", "hook on a shared volume"])
@pytest.mark.parametrize(("privileged", "expected"), [(True, Rejected), (False, Applied)])
def test_deployer_cannot_change_what_a_privileged_service_of_an_earlier_commit_uses(cluster, name, privileged, expected):
    deploy_in_an_earlier_commit(cluster, an_agent(privileged=privileged))
    reply = CHANGES[name](cluster, plain(), ANN)
    assert isinstance(reply, expected)
    assert not privileged or 'shop_web in a retained commit of source "infra" requests privileged mode' in reply.message


def test_deployer_cannot_restore_the_volume_of_a_privileged_service_of_an_earlier_commit(cluster):
    deploy_in_an_earlier_commit(cluster, an_agent(privileged=True))
    check_volume_change(cluster.view, ANN, UserRole.DEPLOYER, "copy")
    with pytest.raises(Refused, match='cannot restore the volume "data": shop_web in a retained commit'):
        check_volume_change(cluster.view, ANN, UserRole.DEPLOYER, "data")


@pytest.mark.parametrize(
    ("executor", "expected"), [("process", Rejected), ("auto", Rejected), ("", Applied), ("container", Applied)]
)
def test_deployer_cannot_change_the_config_of_an_earlier_commits_service_that_would_run_on_the_host(
    cluster, executor, expected
):
    deploy_in_an_earlier_commit(cluster, msgspec.structs.replace(an_agent(command=("sh", "/script")), executor=executor))
    cluster.describe_node(1, executors=("process",))
    assert isinstance(CHANGES["config"](cluster, plain(), ANN), expected)


def test_content_update_by_an_admin_with_a_deployer_certificate_is_refused(cluster: ToyCluster) -> None:
    deploy(cluster, ROOT, an_agent(privileged=True))
    command = UpdateFile(kind=ExternalKind.CONFIG, file=staged(cluster, b"new"), principal=ROOT, role=UserRole.DEPLOYER)
    assert isinstance(cluster.submit(command), Rejected)


def test_restore_by_a_deployer_is_refused_only_for_the_volume_of_a_privileged_service(cluster: ToyCluster) -> None:
    deploy(cluster, ROOT, an_agent(privileged=True))
    check_volume_change(cluster.view, ANN, UserRole.DEPLOYER, "copy")
    with pytest.raises(Refused, match='cannot restore the volume "data": shop_web requests privileged mode'):
        check_volume_change(cluster.view, ANN, UserRole.DEPLOYER, "data")


@pytest.mark.parametrize(
    ("template", "reply"),
    [('{{"data"}}', Rejected), ("d{{.Node.Hostname}}", Rejected), ("{{.Service.Name}}", Applied), ("x{{.Task.Slot}}", Applied)],
)
def test_deployer_cannot_reach_the_volume_of_a_privileged_service_by_a_template(cluster, template, reply) -> None:
    deploy(cluster, ROOT, an_agent(privileged=True))
    mounts = (Mount(type=MountType.VOLUME, source=template, target="/data"),)
    assert isinstance(deploy(cluster, ANN, plain(mounts=mounts), stack="mine"), reply)


def test_reverting_a_service_of_a_deployer_keeps_its_restricted_host_path_allowlist(cluster: ToyCluster) -> None:
    deploy(cluster, ANN, plain("v1"))
    deploy(cluster, ANN, plain("v2"))
    cluster.deploy(("web", plain("v1"), settings()), principal=SYSTEM, back_from="v2")
    assert cluster.service().allowed == ("/srv",)


def test_macvlan_network_creation_is_refused_for_a_deployer(cluster: ToyCluster) -> None:
    assert isinstance(cluster.submit(CreateNetwork(spec=LAN, principal=ANN)), Rejected)
    assert isinstance(cluster.deploy(principal=ANN, objects={"networks": (LAN,)}), Rejected)


@pytest.mark.parametrize(
    "fields", [{"networks": (NetworkAttachment(network="lan"),)}, {"security_options": ("no-new-privileges:false",)}]
)
def test_privilege_checked_only_by_managers_is_refused_if_new_and_warned_about_if_existing(
    cluster: ToyCluster, fields: dict[str, Any]
) -> None:
    cluster.submit(CreateNetwork(spec=LAN, principal=ROOT))
    reply = deploy(cluster, ANN, plain(**fields))
    assert isinstance(reply, Rejected)
    assert reply.code == "policy.host"
    deploy(cluster, ROOT, plain(**fields))
    assert isinstance(deploy(cluster, ANN, plain("v2", **fields)), Rejected)
    cluster.put(msgspec.structs.replace(cluster.service(), allowed=("/srv",)))  # as an earlier release admitted it
    assert isinstance(deploy(cluster, ANN, plain("v2", **fields)), Applied)
    assert any("only with the `host` permission" in one.message for one in warnings_of(cluster.view, "shop"))


@pytest.mark.parametrize(("network", "is_allowed"), [("host", False), ("lan", False), ("bridge", True)])
def test_sharing_the_network_namespace_of_a_service_needs_the_permissions_for_that_services_networks(
    cluster: ToyCluster, network: str, is_allowed: bool
) -> None:
    cluster.submit(CreateNetwork(spec=LAN, principal=ROOT))
    owner = "vpn", plain(networks=(NetworkAttachment(network=network),)), ServiceSettings()
    sidecar = "web", msgspec.structs.replace(plain(), network_of="vpn"), ServiceSettings()
    assert isinstance(cluster.deploy(owner, principal=ROOT), Applied)
    assert isinstance(cluster.deploy(owner, sidecar, principal=ANN), Applied if is_allowed else Rejected)
    assert isinstance(cluster.deploy(owner, sidecar, principal=ROOT), Applied)
    assert isinstance(cluster.deploy(owner, sidecar, principal=ANN), Applied)
