"""Runs one rehearsal at a time, and starts the drills that are due. A new leader ends a copy that it finds."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from stackd.api.agent.volumes import Restore
from stackd.base.errors import Refused, StackdError
from stackd.base.formatting import format_short_duration
from stackd.base.ids import NodeId
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ReportRehearsal, StartRehearsal
from stackd.engine.state.model import Cluster
from stackd.engine.state.model.data_operations import Rehearsal, RehearsalState, SavedVolume
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.status import Volume
from stackd.engine.state.values import SYSTEM, NodeState
from stackd.engine.state.volumes.copies import copy_on
from stackd.engine.state.volumes.stack_data import active_rehearsal, latest_rehearsal
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.staging import staging_inputs
from stackd.manager.rehearsal.copy import build_copy, select_services
from stackd.manager.rehearsal.definitions import Definition, definition_in
from stackd.manager.rehearsal.placement import data_nodes, original_copies, place_services, with_anonymous_data
from stackd.manager.rehearsal.verdict import judge_copy
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.volumes.backups import VolumeBackups, is_transient, snapshot_label
from stackd.manager.volumes.choice import Need, choose_snapshot
from stackd.manager.volumes.drills import due_drills
from stackd.manager.volumes.histories import recorded_snapshot
from stackd.spec.stack import ServiceSpec

SCHEDULE_SECONDS = 20.0


class RehearsalRunner:
    def __init__(self, writer: Writer, backups: VolumeBackups, planner: SourcePlanner) -> None:
        self._writer = writer
        self._backups = backups
        self._planner = planner
        self.controller = Controller("rehearsals", self._reconcile, (Cluster,), SCHEDULE_SECONDS)

    async def _reconcile(self) -> None:
        view = self._writer.view
        rehearsal = active_rehearsal(view)
        self.controller.keep_jobs({rehearsal.id: partial(self._run, rehearsal)} if rehearsal is not None else {})
        for stack in due_drills(view, self._writer.now)[:1] if rehearsal is None else ():
            await self._writer.execute(StartRehearsal(stack=stack, principal=SYSTEM))

    def _stored(self, rehearsal: Rehearsal) -> Rehearsal:
        stored = latest_rehearsal(self._writer.view)
        return stored if stored is not None and stored.id == rehearsal.id else rehearsal

    async def _run(self, rehearsal: Rehearsal) -> None:
        try:
            result = await self._rehearse(rehearsal)
        except StackdError as error:
            result = replace(self._stored(rehearsal), state=RehearsalState.NOT_RUN, message=error.message)
        await self._writer.execute(ReportRehearsal(rehearsal=result))

    async def _rehearse(self, rehearsal: Rehearsal) -> Rehearsal:
        if rehearsal.state is not RehearsalState.PREPARING:
            return replace(rehearsal, state=RehearsalState.NOT_RUN, message="interrupted by a change of leader")
        while any(one.state is NodeState.UNKNOWN for one in self._writer.view.node_statuses.values()):
            await self._writer.applied.wait_past(self._writer.applied.index)  # the nodes are connecting to a new leader
        view, commit = self._writer.view, ""
        if rehearsal.ref:
            view, commit = await self._planner.state_after(source_of(view, rehearsal.stack), rehearsal.ref, rehearsal.stack)
        definition = definition_in(view, rehearsal.stack, rehearsal.settings)
        seconds = definition.settings.timeout_ns / SECOND
        try:
            async with asyncio.timeout(seconds):
                return await self._restore_and_run(replace(rehearsal, settings=definition.settings, commit=commit), definition)
        except TimeoutError:
            stored = self._stored(rehearsal)
            message = f"still {stored.state} after {format_short_duration(seconds)}"
            return replace(stored, state=RehearsalState.FAILED, message=message)

    async def _restore_and_run(self, rehearsal: Rehearsal, definition: Definition) -> Rehearsal:
        selected = select_services(definition.services, rehearsal.settings)
        services = [with_anonymous_data(self._writer.view, rehearsal.stack, service) for service in selected]
        node_id, volumes = await self._find_snapshots(rehearsal, services)
        nodes = place_services(self._writer.view, services, node_id)
        rehearsal = replace(rehearsal, state=RehearsalState.RESTORING, node_id=node_id, volumes=volumes)
        await self._writer.execute(ReportRehearsal(rehearsal=rehearsal))
        for one in volumes:
            if error := await self._restore(rehearsal, one):
                message = f"snapshot {one.snapshot} of {one.name} could not be restored"
                return replace(rehearsal, state=RehearsalState.FAILED, message=message, output=(error,))
        first = [one for one in services if one.name != rehearsal.settings.check]
        result = await self._run_copy(rehearsal, definition, first, nodes)
        if rehearsal.settings.check and result.state is RehearsalState.PASSED:
            return await self._run_copy(result, definition, services, nodes)
        return result

    async def _find_snapshots(
        self, rehearsal: Rehearsal, services: Sequence[ServiceSpec]
    ) -> tuple[NodeId, tuple[SavedVolume, ...]]:
        """Return the best node that sees the last backups, and those. A directory target may differ between nodes."""
        copies = original_copies(self._writer.view, rehearsal.stack, services)
        errors = []
        for node_id in data_nodes(self._writer.view, services, copies):
            try:
                return node_id, tuple([await self._last_backup(rehearsal, copy, node_id) for copy in copies])
            except StackdError as error:
                errors.append(error)
        raise errors[-1]

    async def _last_backup(self, rehearsal: Rehearsal, copy: Volume, node_id: NodeId) -> SavedVolume:
        target = self._backups.target("", copy.backup)
        found = await self._backups.snapshots(target, snapshot_label(self._writer.view, copy), node_id)
        recorded = recorded_snapshot(self._writer.view.volumes.get(copy.key) or copy, found) or recorded_snapshot(copy, found)
        choice = choose_snapshot(self._writer.view, Need(copy.name, copy, snapshot=recorded.id), found) if recorded else None
        if choice is None:
            raise Refused("rehearsal.refused", f"the last backup of {copy.name} is not in {target.name}")
        last = choice.snapshot
        if last.dump is not None and not rehearsal.settings.check:
            raise Refused("rehearsal.refused", f"the backup of {copy.name} is a dump, so a `check` job must load it")
        return SavedVolume(name=copy.name, lineage=last.lineage, target=target.name, snapshot=last.id, at=last.at)

    async def _restore(self, rehearsal: Rehearsal, saved: SavedVolume) -> str:
        """Fill a volume of the copy. Return the error if the snapshot is to blame."""
        repository = self._backups.unseal(self._backups.target(saved.target))
        copy = copy_on(self._writer.view, rehearsal.private_name(saved.name), rehearsal.node_id)
        order = Restore(snapshot=saved.snapshot, into=copy.name, mark=copy.identity)
        try:
            await self._backups.operations(rehearsal.node_id).result(repository, order)
        except StackdError as error:
            if is_transient(error):
                raise
            return error.message
        return ""

    async def _run_copy(
        self, rehearsal: Rehearsal, definition: Definition, services: list[ServiceSpec], nodes: dict[str, NodeId]
    ) -> Rehearsal:
        copy = build_copy(rehearsal, services, nodes, is_encrypted=definition.is_encrypted)
        for piece in staging_inputs(replace(copy, blobs=definition.blobs), self._writer.view):
            await self._writer.execute(piece)
        await self._writer.execute(ReportRehearsal(rehearsal=replace(rehearsal, message=""), copy=copy.manifests[0]))
        while (result := judge_copy(self._writer.view, self._stored(rehearsal), len(services))) is None:
            await self._writer.applied.wait_past(self._writer.applied.index)
        return result
