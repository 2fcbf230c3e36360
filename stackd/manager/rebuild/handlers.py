"""Handlers for the recovery key, `stackd cluster export`, the binding of nodes, and the plan and progress of a rebuild."""

from __future__ import annotations

import asyncio
import threading

from stackd.api.control import cluster_file as api
from stackd.api.control.plans import CommandPlan
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.backup.snapshots import Snapshot
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import AddRecoveryKey, BindNode, RecordAction, UpdateNode
from stackd.engine.state.model import Source
from stackd.engine.state.sources.cluster_file_entries import managing_source
from stackd.engine.state.values import BackupTarget, SourceKind
from stackd.engine.state.volumes.restore_history import data_history
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.lookup import find_node
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.sops_keys import seal_key
from stackd.manager.rebuild.data import restoring_targets
from stackd.manager.rebuild.export import export_files
from stackd.manager.rebuild.gaps import rebuild_plan
from stackd.manager.rebuild.progress import rebuild_progress
from stackd.manager.rebuild.trial import RebuildTrial
from stackd.manager.sources.cluster_file.losses import label_losses
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.problem_list import current_problems
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.surveys import TargetSurveyor


class RebuildHandlers:
    """RPC handlers that prepare, predict and follow a rebuild. All are for admins."""

    def __init__(
        self, writer: Writer, sealer: BlobSealer, planner: SourcePlanner, off_loop: OffLoop, backups: VolumeBackups
    ) -> None:
        self._backups = backups
        self._surveyor = TargetSurveyor(writer, backups)
        self._writer = writer
        self._sealer = sealer
        self._planner = planner
        self._off_loop = off_loop

    @handles(api.SET_RECOVERY_KEY)
    async def set_recovery_key(self, request: api.RecoveryKeyRequest, caller: Caller) -> Empty:
        key = seal_key(request.identity, self._sealer, self._writer.view.now)
        await self._writer.execute(AddRecoveryKey(key=key, principal=caller.principal))
        await self._backups.publish_now(*data_history(self._writer.view).unpublished)
        return Empty()

    @handles(api.EXPORT_CLUSTER)
    async def export_cluster(self, request: api.ExportRequest, caller: Caller) -> api.ExportedFiles:
        view = self._writer.store.fork().view
        files = await self._off_loop(export_files, view, self._sealer, request.recipients, request.repositories)
        message = " for ".join(filter(None, ("settings and credentials exported", ", ".join(request.recipients))))
        await self._writer.execute(
            RecordAction(kind="cluster.export", subject="cluster", message=message, principal=caller.principal)
        )
        return api.ExportedFiles(files=files, source=source.name if (source := managing_source(view)) else "")

    @handles(api.BIND_NODE)
    async def bind_node(self, request: api.BindNodeRequest, caller: Caller) -> Empty:
        node = find_node(self._writer.view, request.node)
        await self._writer.execute(BindNode(id=node.id, name=request.entry, principal=caller.principal))
        return Empty()

    @handles(api.PLAN_LABELS)
    async def plan_labels(self, request: api.PlanLabelsRequest, caller: Caller) -> CommandPlan:
        node, who = find_node(self._writer.view, request.node), caller.principal
        binding = [BindNode(id=node.id, name=request.entry, principal=who)] if request.entry else []
        update = UpdateNode(id=node.id, labels=request.labels, labels_removed=request.labels_removed, principal=who)
        lines = await self._off_loop(label_losses, self._writer.store.fork(), (*binding, update))
        return CommandPlan(lines=tuple(lines), digest="")

    @handles(api.PLAN_REBUILD)
    async def plan_rebuild(self, request: Empty, caller: Caller) -> api.RebuildPlanView:
        live, abandoned = self._writer.store.fork().view, threading.Event()
        snapshots = {
            one.name: await self._read(one)
            for one in live.sources.values()
            if one.kind is SourceKind.GIT and not one.preview_of
        }
        try:
            trial = await self._off_loop(RebuildTrial(live, self._sealer, abandoned.is_set).run, snapshots)
        finally:
            abandoned.set()
        targets = restoring_targets(trial.view)
        listings = dict(zip((one.name for one in targets), await asyncio.gather(*map(self._list, targets)), strict=True))
        plan: api.RebuildPlanView = await self._off_loop(rebuild_plan, live, trial, snapshots, listings, self._sealer)
        return plan

    @handles(api.REBUILD_PROGRESS)
    async def rebuild_progress(self, request: Empty, caller: Caller) -> api.RebuildProgressView:
        show = ContainedViews.of(self._writer)
        return rebuild_progress(show.view, current_problems(show, show.conditions()))

    async def _list(self, target: BackupTarget) -> list[Snapshot] | StackdError:
        try:
            return await self._surveyor.list_target(target)
        except StackdError as error:
            return error

    async def _read(self, source: Source) -> SourceSnapshot | StackdError:
        try:
            return (await self._planner.previews.read(source, "")).snapshot
        except StackdError as error:
            return error
