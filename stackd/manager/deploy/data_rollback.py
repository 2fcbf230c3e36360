"""Rollbacks with data: download the snapshots, deploy the revision with the data's users stopped, and exchange the content.

Each step is stored, and may be repeated, so that a new leader continues (design/volumes).

A repeated exchange would undo itself, so the node remembers it under the rollback's token.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from stackd.api.control import releases, restores
from stackd.api.control.revisions import RollbackPreview, RollbackRevisionRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.engine.admit.commands.releases.data_rollback import MIGRATION_RUNS, data_users
from stackd.engine.admit.inputs import CancelDataRollback, ReportDataRollback, RestoreStacks, SkipCheckpoint, StartDataRollback
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.slots.slots import is_down
from stackd.engine.state.model import Cluster
from stackd.engine.state.model.data_operations import DataRollback, RollbackPhase
from stackd.engine.state.releases.stack_needs import needed_stacks_with_data
from stackd.engine.state.sources.previews import is_selected
from stackd.engine.state.values import NodeState
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View
from stackd.engine.state.volumes.restore_history import data_history
from stackd.engine.state.volumes.stack_data import active_rollback
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.releases import ReleaseHandlers, plan_stack_rollback
from stackd.manager.deploy.revisions import RevisionHandlers, plan_rollback, rollback_command
from stackd.manager.deploy.rollback_snapshots import present_copy, returning_volumes, volumes_of_release
from stackd.manager.views.releases.restores import data_rollback_view, returning_view
from stackd.manager.volumes.backups import VolumeBackups, is_transient

POLL_SECONDS = 1.0
RETRY_SECONDS = 15.0


class DataRollbackHandlers:
    """RPC handlers that start and follow a rollback with data, or let an update do without its snapshots."""

    def __init__(self, writer: Writer, revisions: RevisionHandlers, backups: VolumeBackups) -> None:
        self._writer = writer
        self._revisions = revisions
        self._releases = ReleaseHandlers(writer, revisions)
        self._backups = backups

    @handles(restores.PREVIEW_DATA_ROLLBACK)
    async def preview(self, request: RollbackRevisionRequest, caller: Caller) -> restores.DataRollbackPreview:
        view = self._writer.view
        request = _with_default_target(view, request)
        volumes = returning_volumes(view, plan_rollback(view, request).target)
        return restores.DataRollbackPreview(
            rollback=_with_needed_data(view, self._revisions.preview(request, with_data=volumes), volumes),
            volumes=tuple(returning_view(view, one) for found in volumes.values() for one in found),
        )

    @handles(restores.START_DATA_ROLLBACK)
    async def start(self, request: RollbackRevisionRequest, caller: Caller) -> restores.DataRollbackView:
        request = _with_default_target(self._writer.view, request)
        await self._revisions.fetch_contents(plan_rollback(self._writer.view, request).manifests.values())
        self._revisions.preview(request)  # refuse now what would be refused after the download
        target = plan_rollback(self._writer.view, request).target
        by_stack = returning_volumes(self._writer.view, target)
        newest_first = sorted((one for found in by_stack.values() for one in found), key=lambda one: -one.saved.at)
        volumes = tuple({(one.saved.name, one.node_id): one for one in newest_first}.values())  # stacks may share one
        return await self._start(
            StartDataRollback(target=target.id, stacks=tuple(by_stack), volumes=volumes, principal=caller.principal), caller
        )

    @handles(releases.PREVIEW_STACK_DATA_ROLLBACK)
    async def preview_stack(self, request: releases.RollbackStackRequest, caller: Caller) -> restores.DataRollbackPreview:
        view = self._writer.view
        plan = plan_stack_rollback(view, request, with_data=True)
        volumes = volumes_of_release(view, plan.history, *plan.command.stacks)[request.stack]
        return restores.DataRollbackPreview(
            rollback=_with_needed_data(view, self._releases.preview(plan, with_data=True), [request.stack]),
            volumes=tuple(returning_view(view, one) for one in volumes),
        )

    @handles(releases.START_STACK_DATA_ROLLBACK)
    async def start_stack(self, request: releases.RollbackStackRequest, caller: Caller) -> restores.DataRollbackView:
        await self._revisions.fetch_contents(plan_stack_rollback(self._writer.view, request, with_data=True).command.stacks)
        plan = plan_stack_rollback(self._writer.view, request, with_data=True)
        self._releases.preview(plan)  # refuse now what would be refused after the download
        command = StartDataRollback(
            target=plan.target.revision,
            release=plan.target.key,
            stacks=(request.stack,),
            volumes=volumes_of_release(self._writer.view, plan.history, *plan.command.stacks)[request.stack],
            principal=caller.principal,
        )
        return await self._start(command, caller)

    async def _start(self, command: StartDataRollback, caller: Caller) -> restores.DataRollbackView:
        for one in command.volumes:
            self._backups.operations(one.node_id)
        await self._writer.execute(command)
        return await self.current(Empty(), caller)

    @handles(restores.DATA_ROLLBACK)
    async def current(self, request: Empty, caller: Caller) -> restores.DataRollbackView:
        view = self._writer.view
        if view.cluster is None or view.cluster.data_rollback is None:
            raise NotFound("rollback.data.none", "there has been no rollback with data")
        return data_rollback_view(view, view.cluster.data_rollback)

    @handles(restores.CANCEL_DATA_ROLLBACK)
    async def cancel(self, request: Empty, caller: Caller) -> restores.DataRollbackView:
        await self._writer.execute(CancelDataRollback(principal=caller.principal))
        return await self.current(request, caller)

    @handles(restores.SKIP_BACKUP)
    async def skip_backup(self, request: restores.StackRequest, caller: Caller) -> Empty:
        await self._writer.execute(SkipCheckpoint(stack=request.name, principal=caller.principal))
        return Empty()


def _with_needed_data(view: View, preview: RollbackPreview, stacks: Collection[str]) -> RollbackPreview:
    """Warn about the data that stays as it is, because it belongs to a stack that one of the returning `stacks` needs."""
    warnings = (
        f"{stack} needs {needed}, whose data is not rolled back"
        for stack in stacks
        for needed in needed_stacks_with_data(view, stack)
        if needed not in stacks
    )
    return replace(preview, warnings=(*preview.warnings, *warnings))


def _with_default_target(view: View, request: RollbackRevisionRequest) -> RollbackRevisionRequest:
    """Stay at a revision that a rollback or revert has restored, since only its data is left to restore."""
    sources = {row.source for row in view.revisions.values() if row.source and is_selected(view, row.source, request.source)}
    latest = latest_revision(view, sources.pop()) if len(sources) == 1 and not request.revision else None
    if latest is not None and latest.kind is RevisionKind.STACK_ROLLBACK and latest.changed:
        message = f"cannot choose a revision: only {', '.join(latest.changed)} was rolled back, and not its whole source"
        raise Refused("revision.whose", message, hint=f"run `stackd rollback {latest.changed[0]} --with-data`")
    return replace(request, revision=latest.id) if latest is not None and latest.kind.is_rollback else request


class DataRollbackRunner:
    """Carries out the cluster's rollback with data."""

    def __init__(self, writer: Writer, backups: VolumeBackups) -> None:
        self._writer = writer
        self._backups = backups
        self.controller = Controller("data-rollback", self._reconcile, (Cluster,), 60.0)

    async def _reconcile(self) -> None:
        rollback = active_rollback(self._writer.view)
        self.controller.keep_jobs({rollback.id: self._run} if rollback is not None else {})

    async def _run(self) -> None:
        while (rollback := active_rollback(self._writer.view)) is not None:
            try:
                await self._advance(rollback)
            except StackdError as error:
                await self._handle(rollback, error)

    async def _advance(self, rollback: DataRollback) -> None:
        view, execute, report = self._writer.view, self._writer.execute, partial(ReportDataRollback, id=rollback.id)
        if why := _reason_to_give_up(view, rollback):
            await execute(report(phase=RollbackPhase.FAILED, error=why))
        elif volume := next((one for one in rollback.volumes if not one.kept), None):
            name = await self._backups.download(volume, rollback.id)
            await execute(report(volume=replace(volume, kept=(name,))))
        elif rollback.phase is RollbackPhase.DOWNLOADING:
            await execute(replace(_deployment_of(view, rollback), principal=rollback.principal, data_rollback=rollback.id))
        elif _is_stopping(view, rollback):
            await asyncio.sleep(POLL_SECONDS)
        elif volume := next((one for one in rollback.volumes if not one.is_exchanged), None):
            name = await self._backups.exchange(volume, rollback.id, rollback.principal)
            await execute(report(volume=replace(volume, kept=tuple(dict.fromkeys((*volume.kept, name))), is_exchanged=True)))
        else:
            await execute(report(phase=RollbackPhase.DONE))

    async def _handle(self, rollback: DataRollback, error: StackdError) -> None:
        """Give up after a lasting error only while nothing has changed. Later, the services stay stopped and it is retried."""
        statuses = (self._writer.view.node_statuses.get(one.node_id) for one in rollback.volumes)
        has_nodes = all(one is not None and one.state is not NodeState.DOWN for one in statuses)
        if error.code == MIGRATION_RUNS or (is_transient(error) and has_nodes):
            await asyncio.sleep(POLL_SECONDS)
        elif rollback.phase is RollbackPhase.DOWNLOADING:
            await self._writer.execute(ReportDataRollback(id=rollback.id, phase=RollbackPhase.FAILED, error=error.message))
        else:
            await self._writer.execute(ReportDataRollback(id=rollback.id, error=error.message))
            await asyncio.sleep(RETRY_SECONDS)


def _deployment_of(view: View, rollback: DataRollback) -> RestoreStacks:
    if rollback.release:
        stack, _, number = rollback.release.rpartition("/")
        return plan_stack_rollback(view, releases.RollbackStackRequest(stack=stack, to=number)).command
    return rollback_command(view, plan_rollback(view, RollbackRevisionRequest(revision=rollback.target, approve_prune=True)))


def _reason_to_give_up(view: View, rollback: DataRollback) -> str:
    if rollback.started_at < data_history(view).restored_at:  # it may have ended since, and new data may have been written
        return "the cluster was restored from a backup"
    for one in rollback.volumes:
        if (copy := present_copy(view, one.saved)) is None or copy.node_id != one.node_id:
            return f"{one.saved.name} was moved, released or replaced meanwhile"
    return ""


def _is_stopping(view: View, rollback: DataRollback) -> bool:
    """Return True while a task of the newer revision could still write to the restored data."""
    users = (row for row in data_users(view, rollback) if row.one_off is None)
    return not all(is_down(view, task) for row in users for task in view.each_task_of_service(row.id))
