"""Every input that has a principal leaves an audit event that names it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args

import pytest
from msgspec.structs import replace

from stackd.base.ids import NodeId, TaskId
from stackd.engine.admit import inputs
from stackd.engine.admit.inputs import RetryServices, SetStopped
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.events.audit import audit_events_after
from stackd.engine.state.model import Node, Source, SpecRow
from stackd.engine.state.model.builds import Build
from stackd.engine.state.model.data_operations import ReturningVolume, SavedVolume
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model.releases import StackHold
from stackd.engine.state.status import VolumeBackup
from stackd.engine.state.values import (
    BackupTarget,
    Change,
    ChangeAction,
    FileKey,
    Owner,
    PushedImage,
    Role,
    SealedLogin,
    SourceKind,
    UserRole,
    Webhook,
)
from stackd.engine.state.values.source_previews import PreviewSettings
from stackd.spec.builds.recipe import BuildRecipe, built_name
from stackd.spec.stack import BackupSettings, ExternalKind, ServiceMode, ServiceSettings
from stackd.spec.stack.digest import spec_digest
from stackd.spec.stack.run import RunSettings
from tests.support.builders.engine import BAD, START, TEST_USER, ToyCluster, a_spec, settings
from tests.support.builders.network import a_network
from tests.unit.engine.access.ca_support import AUTHORITY, ROTATION
from tests.unit.engine.access.sign_ins_support import a_link
from tests.unit.engine.services.named_objects_support import SITE, a_file, content, with_config
from tests.unit.engine.volumes.backup_records_support import a_database

Command = tuple[type, dict[str, Any]]


def commands(cluster: ToyCluster) -> Iterator[Command]:
    """Yield an example of each command, without its principal. Each one works on the state that the earlier ones left."""
    for part in (_cluster_commands, _object_commands, _service_commands, _volume_commands):
        yield from part(cluster)
    yield inputs.UpdateNode, {"id": "node1", "labels": (("zone", "a"),)}
    yield inputs.LeaveCluster, {"id": "node2"}
    yield inputs.RemoveNode, {"id": "node3", "force": True}


def _cluster_commands(cluster: ToyCluster) -> Iterator[Command]:
    yield inputs.RecordAction, {"kind": "source.sync", "subject": "main", "message": "sync requested"}
    yield inputs.UpdateCluster, {"audit_days": 30}
    yield inputs.CreateAuthority, {"authority": AUTHORITY}
    yield inputs.RotateToken, {"role": Role.WORKER, "sealed_secrets": b"t", "version": cluster.view.authority.version}
    yield inputs.RotateRoot, {"rotation": ROTATION, "version": cluster.view.authority.version}
    yield inputs.RenewNetworkKeys, {}
    yield inputs.ChangeEnvironmentKey, {"name": "staging", "key": FileKey(recipient="age2", sealed=b"k", created_at=START)}
    yield inputs.AddFileKey, {"key": FileKey(recipient="age1", sealed=b"k", created_at=START)}
    yield inputs.SetLogin, {"registry": "r.test", "login": SealedLogin(registry="r.test", sealed=b"l", created_at=START)}
    yield inputs.SetImages, {"images": (PushedImage(name="own:1", content="c", size_bytes=1, pushed_at=START),)}
    yield inputs.SetBackupTarget, {"name": "b", "target": BackupTarget(name="b", location="/b", sealed=b"", created_at=START)}
    yield inputs.PutUser, {"name": "ann", "role": UserRole.VIEWER}
    yield inputs.PutUser, {"name": "ann", "role": UserRole.VIEWER}
    yield inputs.CreateSignIn, {"link": a_link(cluster, "one")}
    yield inputs.UseSignIn, {"id": "one", "cookie_digest": b"cookie"}
    yield inputs.RevokeSignIns, {"ids": ("one",)}
    yield inputs.RemoveUser, {"name": "ann"}
    source = Source(name="main", kind=SourceKind.GIT, location="/repo", needs_approval=True, manages_cluster=True)
    yield inputs.PutSource, {"source": source}
    yield inputs.BindNode, {"id": "node1", "name": "east"}
    history = (Change(service="users.ann", action=ChangeAction.UPDATE),)
    yield (
        inputs.UndoDrift,
        {"commit": "", "changes": inputs.ClusterChanges(commands=(), nodes=(), owned=(), base=(), history=history)},
    )
    yield inputs.AddRecoveryKey, {"key": FileKey(recipient="age3", sealed=b"k", created_at=START)}
    yield inputs.ApproveSource, {"name": "main", "commit": "abc"}
    recipe = BuildRecipe(context="", dockerfile="Dockerfile")
    build = Build(source="main", stack="shop", inputs="1", commit="abc", services=("web",), recipe=recipe)
    cluster.submit(inputs.ReportBuilds(source="main", builds=(build,)))
    yield inputs.RecordBuildFailure, {"build": build.key, "attempt": 0, "error": "exit code 1"}
    yield inputs.RequestBuilds, {"source": "main", "stacks": ("shop",)}
    yield inputs.RequestHotfixBuilds, {"source": "main", "commit": "def", "stacks": ("shop",), "builds": (build,)}
    image = PushedImage(name=built_name("shop", "1"), content="c", size_bytes=1, pushed_at=START)
    yield inputs.RecordBuild, {"build": build.key, "image": image}
    yield inputs.SuspendSource, {"name": "main"}
    yield inputs.SuspendSource, {"name": "main", "resume": True}
    hold = StackHold(stack="shop", definition="bad", release=1, commit="abc", at=START, principal=TEST_USER)
    cluster.put(replace(cluster.view.sources.get("main"), held_stacks=(hold,)))
    yield inputs.FreeStacks, {"source": "main", "stacks": ("shop",)}
    cluster.put(replace(cluster.view.sources.get("main"), webhook=Webhook(host="a.test", sealed_secret=b"s")))
    yield inputs.SetWebhook, {"source": "main"}
    cluster.put(replace(cluster.view.sources.get("main"), previews=PreviewSettings(hosts=("{number}.a.test",))))
    yield inputs.SetPreviews, {"source": "main"}
    yield inputs.RemoveSource, {"name": "main"}


def _object_commands(cluster: ToyCluster) -> Iterator[Command]:
    first, second = content("one"), content("two")
    cluster.submit(inputs.StageContent(blobs=(first, second)))
    config = {"kind": ExternalKind.CONFIG}
    yield inputs.CreateFile, {**config, "file": a_file("motd", first)}
    yield inputs.UpdateFile, {**config, "file": a_file("motd", second)}
    version = cluster.view.configs.get("motd").version
    yield inputs.RelabelFile, {**config, "name": "motd", "labels": (("a", "b"),), "version": version}
    yield inputs.RemoveObject, {**config, "name": "motd"}
    network = a_network(attachable=True)
    container = {"network": network.name, "container": TaskId("c1"), "node_id": NodeId("node1")}
    yield inputs.CreateNetwork, {"spec": network}
    yield inputs.AttachContainer, {**container, "name": "c"}
    yield inputs.DetachContainer, container
    yield inputs.RemoveObject, {"kind": ExternalKind.NETWORK, "name": network.name}


def _service_commands(cluster: ToyCluster) -> Iterator[Command]:
    cluster.run(a_spec(BAD))
    cluster.rounds(10)
    yield RetryServices, {"names": ("shop_web",)}
    cluster.run()
    cluster.settle()
    web, spec = {"name": "shop_web"}, a_spec("v2")
    cluster.submit(inputs.StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),)))
    yield inputs.RecordTaskAction, {"task": cluster.running()[0].id, "deed": "exec of sh"}
    yield inputs.SetSpec, {**web, "spec": spec_digest(spec), "settings": settings()}
    yield inputs.PauseService, web
    yield inputs.PauseService, {**web, "resume": True}
    yield SetStopped, {"services": (web["name"],), "stopped": True}
    yield SetStopped, {"services": (web["name"],), "stopped": False}
    yield inputs.CreateService, {"name": "solo", "stack": "", "spec": spec_digest(spec), "settings": settings()}
    yield inputs.RollbackService, web
    yield inputs.ScaleService, {**web, "replicas": 2}
    yield inputs.ForceUpdate, web
    by_hand = settings(mode=ServiceMode.REPLICATED_JOB, run=RunSettings())
    yield inputs.CreateService, {"name": "job", "stack": "", "spec": spec_digest(spec), "settings": by_hand}
    yield inputs.StartRun, {"name": "job"}
    yield inputs.StopRun, {"name": "job"}
    yield inputs.StartOneOff, {"name": "once", "service": "shop_web", "command": ("sh",)}
    yield inputs.RemoveService, web
    yield inputs.RemoveStack, {"name": "shop"}
    page = ServiceManifest(name="page", spec=spec_digest(spec), settings=settings())
    blog = StackManifest(name="blog", owner=Owner(source="", file="blog.yaml"), services=(page,))
    yield inputs.ApplyStacks, {"label": "one", "stacks": (blog,)}
    empty = StackManifest(name="blog", owner=blog.owner, services=())
    yield inputs.DeployCommit, {"label": "two", "source": "", "stacks": (empty,)}
    cluster.settle()
    yield inputs.RestoreStacks, {"label": "one", "source": "", "stacks": (blog,), "back_from": "two"}
    yield inputs.RemoveService, {"name": "blog_page"}
    yield (
        inputs.RepairStacks,
        {"label": "one", "source": "", "stacks": (blog,), "revision": latest_revision(cluster.view, "").id},
    )


def _restore_commands(cluster: ToyCluster, node: NodeId) -> Iterator[Command]:
    yield inputs.StartRehearsal, {"stack": "shop"}
    yield inputs.StopRehearsal, {"stack": "shop"}
    volume = ReturningVolume(
        saved=SavedVolume(name="shop_data", lineage="", target="b", snapshot="5f3a", at=START), node_id=node
    )
    yield inputs.StartDataRollback, {"target": "", "stacks": ("shop",), "volumes": (volume,)}
    yield inputs.CancelDataRollback, {}
    cluster.run(a_database("v2"), ServiceSettings(backup=BackupSettings(schedule="@daily", before_update=True)))
    yield inputs.SkipCheckpoint, {"stack": "shop"}
    cluster.settle()


def _volume_commands(cluster: ToyCluster) -> Iterator[Command]:
    cluster.run(a_database())
    cluster.settle()
    node = cluster.running()[0].node_id
    other = "node1" if node != "node1" else "node2"
    copy, backup = {"name": "shop_data", "node": node}, VolumeBackup(target="b", snapshot="5f3a")
    yield inputs.ReportBackup, {**copy, "backup": backup}
    yield from _restore_commands(cluster, node)
    yield inputs.RecordRestore, {**copy, "backup": backup}
    yield inputs.ResumeBackups, {"name": "shop_data"}
    yield inputs.RestartVolumeUsers, {**copy, "reason": "restored"}
    cluster.settle()
    yield inputs.MoveVolumes, {"names": ("shop_data",), "node": node, "to": other}
    cluster.settle()
    yield inputs.RemoveVolume, copy
    cluster.run(a_database(), settings(0))
    cluster.rounds(20)
    yield inputs.ReleaseVolume, {"name": "shop_data"}


def test_every_command_with_a_sender_leaves_an_audit_event_that_names_the_sender() -> None:
    cluster, covered = ToyCluster(nodes=3), set()
    for kind, fields in commands(cluster):
        seq = cluster.view.event_seq
        reply = cluster.submit(kind(**fields, principal=TEST_USER))
        assert isinstance(reply, inputs.Applied), (kind, reply)
        assert TEST_USER in {event.principal for event in audit_events_after(cluster.view, seq)}, (kind, fields)
        covered.add(kind)
    missing = {kind for kind in get_args(inputs.Input) if "principal" in kind.__struct_fields__} - covered
    assert not missing, "add an example of each to `commands`"


def test_only_status_reports_and_internal_commands_carry_no_sender_identity() -> None:
    internal = {inputs.StageContent, inputs.AdmitNode, inputs.FinishRootRotation, inputs.PutCertificates}
    internal |= {inputs.PutEntryName}
    internal |= {inputs.RecordSpelling, inputs.HoldCopy}  # they only accompany a command that has a sender
    anonymous = {kind for kind in get_args(inputs.Input) if "principal" not in kind.__struct_fields__}
    assert anonymous - set(inputs.OBSERVATIONS) == internal


@pytest.mark.parametrize(
    ("change", "kind"),
    [
        (lambda cluster: with_config(cluster, "two"), "config.changed"),
        (lambda cluster: cluster.run(), "config.removing"),
        (lambda cluster: cluster.submit(inputs.RemoveStack(name="shop", principal=TEST_USER)), "config.removing"),
    ],
)
def test_audit_event_for_a_changed_config_of_a_stack_names_the_user(change: Any, kind: str) -> None:
    cluster = ToyCluster()
    with_config(cluster, "one")
    cluster.settle()
    seq = cluster.view.event_seq
    change(cluster)
    found = [(event.kind, event.principal) for event in audit_events_after(cluster.view, seq) if event.subject == SITE]
    assert found == [(kind, TEST_USER)]


def test_joining_node_is_named_in_the_audit_log() -> None:
    cluster = ToyCluster()
    seq = cluster.view.event_seq
    cluster.submit(inputs.AdmitNode(node=Node(id=NodeId("new"), created_at=START), hostname="box"))
    found = [(event.kind, event.subject, str(event.principal)) for event in audit_events_after(cluster.view, seq)]
    assert found == [("node.joined", "box", "node:new")]
