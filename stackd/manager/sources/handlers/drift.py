"""Handlers that list the differences between the cluster and its file, and undo them when an admin asks."""

from __future__ import annotations

from stackd.api.control import cluster_file as api
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import Refused, SpecErrors
from stackd.base.records import encode
from stackd.engine.admit.inputs import Input, StageContent, UndoDrift
from stackd.engine.admit.precondition import StalePlan
from stackd.engine.state.sources.cluster_file_entries import declared_commit, drifted_entries, fingerprints, managing_source
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.writer import Writer
from stackd.manager.sources.cluster_file.draft import draft_cluster
from stackd.manager.sources.cluster_file.drift import agreeing_entries
from stackd.manager.sources.cluster_file.losses import commit_losses
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.views.sources.cluster_file import drift_hint


class DriftHandlers:
    """RPC handlers for the entries of the cluster file that commands have changed."""

    def __init__(self, writer: Writer, sealer: BlobSealer, planner: SourcePlanner, off_loop: OffLoop) -> None:
        self._writer = writer
        self._sealer = sealer
        self._planner = planner
        self._off_loop = off_loop

    @handles(api.DRIFT)
    async def drift(self, request: Empty, caller: Caller) -> api.DriftView:
        view = self._writer.view
        if caller.limit is not None or (source := managing_source(view)) is None:
            return api.DriftView()
        paths = set(drifted_entries(view)) - {one.path for one in agreeing_entries(view, self._sealer)}
        entries = tuple((path, self._sign(stored)) for path, stored in fingerprints(view, paths))
        return api.DriftView(source=source.name, entries=entries, hint=drift_hint(source.name))

    @handles(api.PLAN_UNDO_DRIFT)
    async def plan_undo(self, request: Empty, caller: Caller) -> api.UndoPlan:
        return (await self._plan(caller))[0]

    @handles(api.UNDO_DRIFT)
    async def undo(self, request: api.UndoDriftRequest, caller: Caller) -> Empty:
        plan, inputs = await self._plan(caller)
        if plan.digest != request.plan:
            raise StalePlan
        await self._writer.execute(*inputs)
        return Empty()

    async def _plan(self, caller: Caller) -> tuple[api.UndoPlan, tuple[Input, ...]]:
        """Plan the newest commit's whole file. It must be deployed, because an older file may have a value that has leaked."""
        if (source := managing_source(self._writer.view)) is None:
            raise Refused("cluster.file.source", "cannot apply the cluster file: no source manages the cluster")
        snapshot = (await self._planner.previews.read(source, "")).snapshot
        state, commit, file = self._writer.store.fork(), snapshot.label, snapshot.cluster_file
        if file is None:
            raise SpecErrors(snapshot.problems)
        if commit != declared_commit(state.view):
            message = f"cannot undo the changes by hand: the newest commit of {source.name} is not deployed"
            raise Refused("source.waits", message, hint=f"run `stackd source inspect {source.name}` for the reason")
        draft = await self._off_loop(lambda: draft_cluster(state, self._sealer, source, commit, file, undoes_drift=True))
        inputs = StageContent(blobs=draft.blobs), UndoDrift(commit=commit, changes=draft.changes, principal=caller.principal)
        losses = await self._off_loop(commit_losses, state, inputs, draft.entries)
        return api.UndoPlan(entries=draft.entries, losses=tuple(losses), digest=self._sign(commit, draft.changes.base)), inputs

    def _sign(self, *values: object) -> str:
        return self._sealer.secret_digest(b"drift" + encode(values))
