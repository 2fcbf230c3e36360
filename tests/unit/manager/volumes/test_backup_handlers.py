"""Tests of the handlers for backup targets, manual backups, restores and volume moves."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import msgspec
import pytest

from stackd.api.agent.volumes import (
    AddPointer,
    BackUp,
    ListSnapshots,
    OpenRepository,
    Restore,
    VolumeReport,
    VolumeRequest,
)
from stackd.api.control.backups import (
    ADD_BACKUP_TARGET,
    BACK_UP_VOLUME,
    BACKUP_TARGETS,
    MOVE_VOLUME,
    REMOVE_BACKUP_TARGET,
    RESTORE_VOLUME,
    RESUME_BACKUPS,
    AddTargetRequest,
    BackupRequest,
    MoveRequest,
    RestoreRequest,
    ResumeBackupsRequest,
    TargetRequest,
)
from stackd.api.control.volumes import RELEASE_VOLUME, VOLUMES, ReleaseVolumeRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.engine.admit.inputs import PutUser, RegisterNode, UpdateCluster, UpdateNode
from stackd.engine.state.events.audit import audit_events_after
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.store import Store
from stackd.engine.state.values import SYSTEM, Availability, Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.dispatcher.volume_streams import VolumeOperations
from stackd.manager.views.volumes.backups import backup_problems
from stackd.manager.volumes.backups import VolumeBackups
from stackd.spec.stack import ContainerSpec, Mount, MountType, ServiceSpec, StackSpec, TaskSpec
from tests.support.builders.engine import a_node
from tests.support.builders.live_manager import ANN, LiveManager
from tests.unit.manager.volumes.backup_handlers_support import MOUNTS, NAS, SNAPSHOTS, Node, beside


def test_new_backup_repository_is_verified_and_its_password_is_stored_encrypted() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        assert node.asked == [OpenRepository(), ListSnapshots(label="", widely=True)]
        (shown,) = (await manager.calls.call(BACKUP_TARGETS, Empty(), ANN)).items
        assert (shown.location, shown.credentials) == ("/mnt/nas", ("password",))
        for written in (encode(manager.view.cluster), msgspec.json.encode(shown), repr(VolumeRequest(repository=NAS)).encode()):
            assert b"s3cret" not in written
        node.failure = "no route to host"
        with pytest.raises(StackdError) as refused:
            await manager.calls.call(ADD_BACKUP_TARGET, AddTargetRequest(name="other", repository=NAS), ANN)
        assert refused.value.message == "host1 can't use /mnt/nas: no route to host"
        await manager.calls.call(REMOVE_BACKUP_TARGET, TargetRequest(name="nas"), ANN)
        assert manager.view.cluster.backup_targets == ()

    beside(story)


def test_backup_target_credentials_survive_a_cluster_state_restore() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        restored = Store.restore(b"".join(manager.writer.store.freeze().chunks())).view
        backups = VolumeBackups(lambda: restored, manager.submit, manager.key, manager.logs.session)
        assert backups.unseal(backups.target("nas")) == NAS

    beside(story)


def test_volume_backup_uses_the_last_snapshot_as_parent_and_records_failures() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        async def back_up(caller: Caller = ANN, **fields: str) -> None:
            async for _ in manager.calls.stream(BACK_UP_VOLUME, BackupRequest(volume="shop_data", **fields), caller):
                pass

        await back_up()
        await back_up()
        assert [(one.label, one.parent) for one in node.asked[2:]] == [("shop_data", ""), ("shop_data", "dddd")]
        assert all({"manual", f"cluster:{manager.view.cluster.id}"} <= set(one.tags) for one in node.asked[2:])
        node.failure = "no route to host"
        with pytest.raises(StackdError, match="no route"):
            await back_up()
        (shown,) = (await manager.calls.call(VOLUMES, Empty(), ANN)).items
        assert shown.backup is not None
        assert (shown.backup.snapshot, shown.backup.error) == ("dddd", "no route to host")
        deployer = msgspec.structs.replace(ANN, role=UserRole.DEPLOYER)
        with pytest.raises(Refused) as denied:
            await back_up(deployer, before="cat /run/secrets/*")
        assert denied.value.code == "api.access.denied"

    beside(story)


def test_volume_restore_uses_the_latest_complete_snapshot_and_stops_the_service() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        (before,) = manager.tasks()
        news = [one async for one in manager.calls.stream(RESTORE_VOLUME, RestoreRequest(volume="shop_data"), ANN)]
        kept = "shop_data.before-bbbb"
        assert node.asked[-1] == Restore(snapshot="bbbb", into=kept, over="shop_data")
        assert news[0].step == "waits"
        assert news[-1].restored is not None
        assert (news[-1].restored.snapshot, news[-1].restored.kept) == ("bbbb", kept)
        await manager.settle()
        assert manager.view.tasks.get(before.id).why_stopped == "its volume is being restored"
        states = {one.name: one.state for one in (await manager.calls.call(VOLUMES, Empty(), ANN)).items}
        assert states == {"shop_data": "current", kept: "stale"}
        request = RestoreRequest(volume="shop_data", snapshot="cccc")
        with pytest.raises(StackdError) as unknown:
            [one async for one in manager.calls.stream(RESTORE_VOLUME, request, ANN)]
        assert unknown.value.code == "backup.snapshot.unknown"

    beside(story)


def test_restore_records_the_size_of_its_snapshot() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        async for _ in manager.calls.stream(RESTORE_VOLUME, RestoreRequest(volume="shop_data"), ANN):
            pass
        assert manager.view.copies_of("shop_data")[0].backup.size_bytes == 45

    beside(story)


def test_restore_on_a_disconnected_node_names_the_node_and_suggests_another() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        manager.logs.volumes = None
        with pytest.raises(Unavailable) as refused:
            await anext(manager.calls.stream(RESTORE_VOLUME, RestoreRequest(volume="shop_data"), ANN))
        assert refused.value.message == "host1 is not connected"
        assert "`stackd volume restore NAME --to NODE`" in refused.value.hint

    beside(story)


def test_volume_moves_with_its_service_and_stays_in_place_on_failure() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        async def move(to: str) -> None:
            async for _ in manager.calls.stream(MOVE_VOLUME, MoveRequest(volume="shop_data", to=to), ANN):
                pass

        with pytest.raises(Refused) as there:
            await move("host1")
        assert there.value.code == "volume.there"
        west = msgspec.structs.replace(manager.view.node_statuses.get("node1").description, hostname="west")
        await manager.submit(RegisterNode(id=NodeId("node2"), description=west, node=a_node(2)))

        node.failure = "no route to host"
        with pytest.raises(StackdError, match="no route"):
            await move("west")
        assert homes(manager) == {"shop_data@node1"}
        node.failure = ""
        node.restoring = lambda: setattr(manager.logs, "volumes", Node())
        with pytest.raises(Unavailable, match="the connection to host1 was lost"):  # newer writes exist only on the source
            await move("west")
        assert homes(manager) == {"shop_data@node1"}
        node = manager.logs.volumes
        await move("west")
        assert homes(manager) == {"shop_data@node2"}
        left, laid_out, ended = node.asked
        assert left == BackUp(volume="shop_data", label="shop_data", leaves=True, tags=left.tags)
        assert f"cluster:{manager.view.cluster.id}" in left.tags
        assert laid_out == Restore(snapshot="dddd", into="shop_data.before-dddd-2", over="shop_data")
        assert ended is None, "the node that had it is told that nobody needs it there"

    def homes(manager: LiveManager) -> set[str]:
        return {copy.key for copy in manager.view.volumes.values() if copy.holders}

    beside(story)


async def restore(manager: LiveManager, name: str = "") -> None:
    async for _ in manager.calls.stream(RESTORE_VOLUME, RestoreRequest(volume="shop_data", name=name), ANN):
        pass


def listed(manager: LiveManager) -> set[str]:
    return {copy.name for copy in manager.view.volumes.values()}


@pytest.mark.parametrize(
    ("code", "left"), [("manager.volume.lost", {"shop_data.before-bbbb"}), ("backup.repository.failed", set())]
)
def test_failed_volume_restore_lists_possible_leftover_volumes_and_can_be_repeated(code: str, left: set[str]) -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        node.restore_errors = [code]
        with pytest.raises(StackdError):
            await restore(manager)
        assert listed(manager) == {"shop_data", *left}
        await restore(manager)
        assert len(listed(manager)) == len(left) + 2

    beside(story)


def test_volume_restore_lists_and_skips_an_unrecorded_volume_left_by_an_earlier_restore() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        node.restore_errors = ["backup.volume.exists"]
        await restore(manager)
        assert listed(manager) == {"shop_data", "shop_data.before-bbbb", "shop_data.before-bbbb-2"}

    beside(story)


def test_restore_under_a_name_already_in_use_does_not_record_the_existing_volume_as_its_own() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        node.restore_errors = ["backup.volume.exists"]
        with pytest.raises(StackdError):
            await restore(manager, "foreign")
        assert listed(manager) == {"shop_data"}

    beside(story)


def test_deployer_cannot_move_or_switch_the_volume_of_a_privileged_service() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        await manager.submit(UpdateCluster(principal=SYSTEM, disallow=EVERYTHING))
        await manager.submit(PutUser(name="bob", role=UserRole.DEPLOYER, principal=SYSTEM))
        task = TaskSpec(container=ContainerSpec(image="a:1", mounts=MOUNTS, privileged=True))
        await manager.apply(StackSpec(name="shop", services=(ServiceSpec(name="web", task=task),)))
        principal = Principal(kind=PrincipalKind.CERTIFICATE, name="bob")
        bob = msgspec.structs.replace(ANN, principal=principal, role=UserRole.DEPLOYER)
        with pytest.raises(Refused, match='cannot move the volume "shop_data"'):
            await anext(manager.calls.stream(MOVE_VOLUME, MoveRequest(volume="shop_data", to="host1"), bob))
        with pytest.raises(Refused, match="cannot switch the copy"):
            await manager.calls.call(RELEASE_VOLUME, ReleaseVolumeRequest(name="shop_data", to="host1"), bob)

    beside(story)


def test_limited_user_cannot_move_a_volume_that_takes_another_stacks_volume_along() -> None:
    def stack(name: str, *mounts: Mount) -> StackSpec:
        task = TaskSpec(container=ContainerSpec(image="a:1", mounts=mounts))
        return StackSpec(name=name, services=(ServiceSpec(name="web", task=task),))

    async def story(manager: LiveManager, node: Node) -> None:
        limit, shared = StackLimit(stacks=("shop",)), Mount(type=MountType.VOLUME, source="blog_data", target="/blog")
        await manager.submit(PutUser(name="ci", role=UserRole.DEPLOYER, principal=SYSTEM, limit=limit))
        await manager.apply(stack("shop", *MOUNTS, shared), stack("blog", shared))
        await manager.settle()
        west = msgspec.structs.replace(manager.view.node_statuses.get("node1").description, hostname="west")
        await manager.submit(RegisterNode(id=NodeId("node2"), description=west, node=a_node(2)))
        ci = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ci"), role=UserRole.DEPLOYER, limit=limit)
        with pytest.raises(Refused, match='ci may not access the volume "blog_data"'):
            [one async for one in manager.calls.stream(MOVE_VOLUME, MoveRequest(volume="shop_data", to="west"), ci)]

    beside(story)


@pytest.mark.parametrize(
    ("method", "asked", "message"),
    [
        (BACK_UP_VOLUME, BackupRequest(volume="shop_data", before="dump --password=x"), "running dump before a manual backup"),
        (RESTORE_VOLUME, RestoreRequest(volume="shop_data"), "restoring snapshot bbbb on host1"),
    ],
)
def test_backup_command_and_restore_are_audited_even_if_the_client_disconnects(method: Any, asked: Any, message: str) -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        def only_list(request: VolumeRequest) -> None:
            if isinstance(request.work, ListSnapshots):
                node.works.on_message(VolumeReport(number=request.number, is_over=True, snapshots=SNAPSHOTS))

        node.works, seq = VolumeOperations(only_list), manager.view.event_seq
        with suppress(TimeoutError):
            await asyncio.wait_for(anext(manager.calls.stream(method, asked, ANN)), 1)
        found = [(one.principal, one.subject, one.message) for one in audit_events_after(manager.view, seq)]
        assert found == [(ANN.principal, "shop_data", message)]

    beside(story)


def test_restore_is_refused_on_a_node_that_cannot_run_the_service() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        west = msgspec.structs.replace(manager.view.node_statuses.get("node1").description, hostname="west")
        await manager.submit(RegisterNode(id=NodeId("node2"), description=west, node=a_node(2)))
        await manager.submit(UpdateNode(id=NodeId("node2"), availability=Availability.DRAIN, principal=SYSTEM))
        with pytest.raises(Refused, match="cannot restore shop_data on west: the node does not accept tasks"):
            await anext(manager.calls.stream(RESTORE_VOLUME, RestoreRequest(volume="shop_data", to="west"), ANN))

    beside(story)


def test_another_clusters_snapshot_gets_a_pointer_only_on_resume_and_a_failure_is_a_warning() -> None:
    async def story(manager: LiveManager, node: Node) -> None:
        async for _ in manager.calls.stream(RESTORE_VOLUME, RestoreRequest(volume="shop_data"), ANN):
            pass
        assert not any(isinstance(one, AddPointer) for one in node.asked)
        for node.failure, warnings in (("read-only", ["read-only"]), ("", [])):
            await manager.calls.call(RESUME_BACKUPS, ResumeBackupsRequest(volume="shop_data"), ANN)
            assert [one.why for one in backup_problems(manager.view, manager.view.now)] == warnings
        assert "snapshot:bbbb" in node.asked[-1].tags

    beside(story)
