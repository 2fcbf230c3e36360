"""Handlers for backup targets (restic repositories), manual backups, restores and volume moves. A target's credentials are
encrypted before they are submitted for storage.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress

import msgspec

from stackd.api.agent.volumes import BACKUP_FEATURE, OpenRepository
from stackd.api.control import backups
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.rpc.scope import Targets
from stackd.api.views import WarningView, rfc3339
from stackd.backup.pointers import is_pointer, trial_snapshots
from stackd.backup.repository import Repository
from stackd.backup.snapshots import BEFORE_UPDATE_TAG, MANUAL_TAG, Snapshot
from stackd.base.errors import NotFound, Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.engine.admit.commands.volumes.copies import task_using
from stackd.engine.admit.inputs import RecordAction, ResumeBackups, SetBackupTarget
from stackd.engine.admit.policy.effects import check_volume_change
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.mirrors.tasks import mirror_holding, mirror_to_move
from stackd.engine.state.status import Volume
from stackd.engine.state.values import BackupTarget, NodeState, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on, replaced_copies
from stackd.engine.state.volumes.departures import is_outside_cluster
from stackd.engine.state.volumes.missing_volumes import restoring_service
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.restore_history import (
    undecided_volumes,
)
from stackd.engine.state.volumes.stack_data import latest_rehearsal
from stackd.manager.auth.scope_check import check_targets
from stackd.manager.core.interfaces import Execute, SecretSealer
from stackd.manager.core.lookup import find_node, node_name
from stackd.manager.volumes.backup_policy import anonymous_companions, paused_schedules, settings_of, target_warnings
from stackd.manager.volumes.backups import VolumeBackups, snapshot_label
from stackd.manager.volumes.checkpoints import checkpoint_snapshots
from stackd.manager.volumes.choice import Need, choose_snapshot
from stackd.manager.volumes.copy_lookup import only_copy
from stackd.manager.volumes.dumps import dump_of
from stackd.manager.volumes.histories import own_snapshots
from stackd.manager.volumes.mirror_moves import move_mirror
from stackd.manager.volumes.moves import VolumeMover, check_move, volume_group
from stackd.manager.volumes.surveys import TargetSurveyor
from stackd.manager.volumes.targets import seal_target
from stackd.manager.volumes.views import backup_view

_VOLUME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,200}")


class BackupHandlers:
    """RPC handlers that manage backup destinations (restic repositories), and that back up, restore and move volumes on
    request.
    """

    def __init__(
        self, view: Callable[[], View], command: Execute, sealer: SecretSealer, backups: VolumeBackups, surveyor: TargetSurveyor
    ) -> None:
        self._surveyor = surveyor
        self._get_view = view
        self._command = command
        self._sealer = sealer
        self._backups = backups
        self._moves = VolumeMover(backups, command)

    @property
    def _view(self) -> View:
        return self._get_view()

    # Targets.

    @handles(backups.BACKUP_TARGETS)
    async def targets(self, request: Empty, caller: Caller) -> backups.BackupTargets:
        cluster = self._view.cluster
        found = sorted(cluster.backup_targets if cluster is not None else (), key=lambda one: one.name)
        return backups.BackupTargets(items=tuple(map(_target_view, found)))

    @handles(backups.ADD_BACKUP_TARGET)
    async def add_target(self, request: backups.AddTargetRequest, caller: Caller) -> backups.BackupTargetView:
        """Register a restic repository as a destination for backups. Raises StackdError with backup.* if a node cannot reach it
        or the password is wrong.
        """
        target = seal_target(request.name, request.repository, self._sealer, self._view.now)
        sharing = await self._open(request.repository)
        await self._command(SetBackupTarget(name=request.name, target=target, principal=caller.principal))
        with suppress(Unavailable):  # it is listed again before any new volume starts
            await self._surveyor.survey(target)
        warnings = list(target_warnings(self._view, target.name))
        if sharing:
            message = f"{target.location} is on the same disk as the volumes of {', '.join(sharing)}, and would be lost with it"
            hint = "it undoes mistakes; to survive the server, add a target elsewhere, such as sftp:USER@HOST:/FOLDER or s3:URL"
            warnings.append(WarningView(message=message, hint=hint))
        return msgspec.structs.replace(_target_view(target), warnings=tuple(warnings))

    async def _open(self, repository: Repository) -> list[str]:
        """Check that a restic repository is usable by having one node open or initialize it. If it is a directory, which may be
        local to each node, all nodes that have restic do so. Return the names of the nodes that have it on their volumes' disk.
        """
        first, *others = self._capable_nodes()
        results: dict[NodeId, bool | StackdError] = {first: await self._open_on(first, repository)}
        if repository.is_directory:
            async with asyncio.TaskGroup() as group:
                opening = {node_id: group.create_task(self._try_open_on(node_id, repository)) for node_id in others}
            results |= {node_id: task.result() for node_id, task in opening.items()}
        for result in results.values():
            if isinstance(result, StackdError):
                raise result
        return sorted(node_name(self._view, node_id) for node_id, shares_disk in results.items() if shares_disk)

    async def _try_open_on(self, node_id: NodeId, repository: Repository) -> bool | StackdError:
        try:
            return await self._open_on(node_id, repository)
        except StackdError as error:
            return error

    async def _open_on(self, node_id: NodeId, repository: Repository) -> bool:
        try:
            report = await self._backups.operations(node_id).result(repository, OpenRepository())
        except StackdError as error:
            text = f"{node_name(self._view, node_id)} can't use {repository.location}: {error.message}"
            raise StackdError(error.code, text, hint=error.hint) from error
        return report.shares_disk

    def _capable_nodes(self) -> list[NodeId]:
        """Return the nodes that can currently run backups. Raises Refused if there is none."""
        statuses = sorted(self._view.node_statuses.values(), key=lambda status: status.id)
        found = [one.id for one in statuses if one.state is NodeState.READY and BACKUP_FEATURE in one.description.features]
        if not found:
            hint = "run `apt install restic` on the nodes that have volumes; stackd detects it within 30 seconds"
            raise Refused("backup.restic.missing", "restic is not installed on any node", hint=hint)
        return found

    @handles(backups.REMOVE_BACKUP_TARGET)
    async def remove_target(self, request: backups.TargetRequest, caller: Caller) -> Empty:
        await self._command(SetBackupTarget(name=request.name, target=None, principal=caller.principal))
        return Empty()

    # Volumes.

    @handles(backups.BACK_UP_VOLUME)
    async def back_up(self, request: backups.BackupRequest, caller: Caller) -> AsyncIterator[backups.BackupProgress]:
        if request.before and caller.role is not UserRole.ADMIN:
            hint = "omit the pre-backup command, or set it in the stack file"
            raise Refused("api.access.denied", "only admins may run a command in tasks before a manual backup", hint=hint)
        copy = self._copy(request.volume, request.node, caller.limit)
        settings = settings_of(self._view, copy, caller.limit)
        target = self._backups.target(request.to or (settings.to if settings is not None else ""), copy.backup)
        copies = [copy, *anonymous_companions(self._view, copy, caller.limit)]
        for one in copies:
            await self._surveyor.before_backup(one, target)
        before, stops = request.before, request.stops
        if settings is not None and not (before or stops) and task_using(self._view, copy) is not None:
            before, stops = settings.before, settings.stops
        for program in request.before.split()[:1]:  # the arguments may contain secrets
            text = f"running {program} before a manual backup"
            await self._command(
                RecordAction(kind="volume.command", subject=copy.name, message=text, principal=caller.principal)
            )
        steps = self._backups.back_up(copies, target, caller.principal, before=before, stops=stops, manual=True)
        made = []
        async with aclosing(steps):
            async for step in steps:
                if isinstance(step, str):
                    yield backups.BackupProgress(step=step)
                else:
                    made.append(step)
        named, *anonymous = map(backup_view, copies, made, strict=True)
        yield backups.BackupProgress(backup=named, anonymous=tuple(anonymous))

    @handles(backups.RESUME_BACKUPS)
    async def resume(self, request: backups.ResumeBackupsRequest, caller: Caller) -> Empty:
        await self._command(ResumeBackups(name=request.volume, principal=caller.principal))
        await self._backups.publish_now(request.volume)
        return Empty()

    @handles(backups.SNAPSHOTS)
    async def snapshots(self, request: backups.SnapshotsRequest, caller: Caller) -> backups.Snapshots:
        """List a volume's backup snapshots. restic runs on the node that has the volume, or on another node if that one is
        unavailable.
        """
        capable = self._capable_nodes()
        copies = self._copies(request.volume, request.node, caller.limit)
        here = next((copy.node_id for copy in copies if copy.node_id in capable), capable[0])
        target = self._source(request.source, request.volume, copies)
        label = snapshot_label(self._view, copies[0]) if copies else request.volume
        listing = await self._backups.snapshots(target, label, here)
        found, trials = [one for one in listing if not is_pointer(one)], trial_snapshots(listing)
        own = {one.id for copy in copies for one in own_snapshots(self._view, copy, found)}
        if request.node and copies:
            found = [one for one in found if one.id in own or one.label == label]
        if caller.limit is not None and not LimitedAccess(self._view, caller.limit).owns_volume(request.volume):
            found = [snapshot for snapshot in found if snapshot.id in own]
        exempt = dict.fromkeys(checkpoint_snapshots(self._view, target.name), BEFORE_UPDATE_TAG)
        exempt |= dict.fromkeys(target.restored, "restored")
        return backups.Snapshots(
            items=tuple(
                backups.SnapshotView(
                    id=one.id,
                    volume=request.volume,
                    target=target.name,
                    at=rfc3339(one.at),
                    node=one.node,
                    exempt=exempt.get(one.id, "manual" if MANUAL_TAG in one.tags else ""),
                    history="own" if one.id in own else "trial" if one in trials else _history_name(one),
                )
                for one in found
            )
        )

    @handles(backups.RESTORE_VOLUME)
    async def restore(self, request: backups.RestoreRequest, caller: Caller) -> AsyncIterator[backups.RestoreProgress]:
        if is_folder(request.volume) and (caller.role is not UserRole.ADMIN or caller.limit is not None):
            raise Refused("api.access.denied", f"only admins may restore the host folder {request.volume}", hint="ask an admin")
        for name in filter(None, ("" if is_folder(request.volume) else request.volume, request.name)):
            if not _VOLUME.fullmatch(name):
                raise Refused("volume.name", f'invalid volume name "{name}"', hint="use letters, digits, - _ and .")
        copies = [self._copy(request.volume, request.node)] if request.node else self._copies(request.volume, "")
        check_volume_change(self._view, caller.principal, caller.role, request.name or request.volume)
        node_id = self._destination(request, copies)
        target = self._source(request.source, request.volume, copies)
        own = min(copies, key=lambda copy: (copy.node_id != node_id, task_using(self._view, copy) is not None), default=None)
        if (
            request.node
            and not request.name
            and copies[0].node_id != node_id
            and copy_on(self._view, request.volume, node_id).holders
        ):
            raise Refused(
                "volume.there", f"{node_name(self._view, node_id)} already has its own data in volume {request.volume}"
            )
        label = snapshot_label(self._view, own) if own is not None else request.volume
        found = await self._backups.snapshots(target, label, node_id)
        held, service = own if own and own.holders else None, restoring_service(self._view, request.volume)
        need = Need(request.volume, held, service, request.snapshot, is_limited=caller.limit is not None)
        if (choice := choose_snapshot(self._view, need, found)) is None:
            what = f"{request.volume} has no snapshot {request.snapshot}".rstrip()
            raise NotFound(
                "backup.snapshot.unknown", f"{what} in {target.name}", hint="run `stackd volume snapshots` to list snapshots"
            )
        snapshot = choice.snapshot
        if not request.name:
            _check_fit(self._view, request.volume, node_id, snapshot.lineage)
        dump, last = self._dump_in(snapshot, own), ""
        steps = self._backups.restore(request.volume, choice, target, node_id, caller.principal, request.name)
        async with aclosing(steps):
            async for step in steps:
                if last:
                    yield backups.RestoreProgress(step=last)
                last = step
        restored = backups.RestoredView(
            volume=request.name or request.volume,
            node=node_name(self._view, node_id),
            snapshot=snapshot.id,
            at=rfc3339(snapshot.at),
            kept=last,
            dump=dump,
            backups_paused=(request.name or request.volume) in paused_schedules(self._view),
            unrestored=() if request.name else _unrestored_companions(self._view, request.volume, node_id),
        )
        yield backups.RestoreProgress(restored=restored)

    @handles(backups.MOVE_VOLUME)
    async def move(self, request: backups.MoveRequest, caller: Caller) -> AsyncIterator[backups.MoveProgress]:
        copy, to = self._copy(request.volume, request.node), find_node(self._view, request.to).id
        if not copy.holders:
            raise Refused(
                "volume.unused",
                f"no service uses {copy.name}",
                hint="run `stackd volume restore --to` to restore a backup on another node",
            )
        copies, services = volume_group(self._view, copy)
        mirror = mirror_to_move(self._view, (one.name for one in copies))
        names = mirror.names if mirror is not None else tuple(one.name for one in copies)
        if caller.limit is not None:  # the request names only one of the volumes
            check_targets(LimitedAccess(self._view, caller.limit), caller.principal.name, Targets(volumes=names))
        for name in names:
            check_volume_change(self._view, caller.principal, caller.role, name, "move")
        if mirror is not None and request.through:
            message = f"{copy.name} is in a mirror, which moves without a backup target"
            raise Refused("volume.mirror.state", message, hint="omit --through")
        if mirror is not None:
            steps = move_mirror(self._get_view, self._command, mirror, to, caller.principal)
        else:
            check_move(self._view, copies, services, to)
            self._backups.operations(to)  # fail now, before the service is stopped
            target = self._backups.target(request.through, copy.backup)
            steps = self._moves.move(self._view, copies, target, to, caller.principal)
        async with aclosing(steps):
            async for step in steps:
                yield backups.MoveProgress(step=step)
        node = node_name(self._view, to)
        moved = backups.MovedView(volumes=names, source=copy.hostname, node=node, is_mirrored=mirror is not None)
        yield backups.MoveProgress(moved=moved)

    def _source(self, name: str, volume: str, copies: list[Volume]) -> BackupTarget:
        """Return the target to read a volume's snapshots from: the named one, or that of its last backup or its schedule."""
        known = next((copy.backup for copy in copies if copy.backup is not None), None)
        scheduled = (one.target for one in undecided_volumes(self._view) if one.name == volume and known is None)
        return self._backups.target(name or next(scheduled, ""), known)

    def _dump_in(self, snapshot: Snapshot, copy: Volume | None) -> str | None:
        """Return the path of the database dump that the pre-backup command wrote into a backup snapshot: "" if the path is
        unknown, or None if there is no dump.

        Earlier releases recorded no dump, so a scheduled snapshot without that tag is judged by the service's current settings.
        """
        if snapshot.dump is not None or {MANUAL_TAG, BEFORE_UPDATE_TAG}.intersection(snapshot.tags) or copy is None:
            return snapshot.dump
        settings = settings_of(self._view, copy)
        return dump_of(self._view, copy, settings.before) if settings is not None and settings.before else None

    def _destination(self, request: backups.RestoreRequest, copies: list[Volume]) -> NodeId:
        """Return the node to restore on: the requested node, the node that has the volume, or the only node."""
        if request.to:
            return find_node(self._view, request.to).id
        mirror = mirror_holding(self._view, request.volume)
        if mirror is not None and mirror.order.primary in self._view.nodes:
            return mirror.order.primary
        held = [copy for copy in copies if copy.holders]
        nodes = {copy.node_id for copy in held}
        if all(is_outside_cluster(self._view, copy) for copy in held):
            nodes = {node.id for node in self._view.nodes.values()} - nodes
        if len(nodes) != 1:
            raise Refused(
                "volume.ambiguous",
                f"cannot choose among several nodes to restore {request.volume} on",
                hint="choose a node with --node or --to",
            )
        return nodes.pop()

    def _copy(self, name: str, node: str, limit: StackLimit | None = None) -> Volume:
        copies = self._copies(name, node, limit)
        if "{{" in name:
            hint = "name one replica's volume, as `stackd volume ls` lists it"
            raise Refused(
                "volume.template",
                f"cannot back up {name}: the template expands to several volumes, whose names only the node knows",
                hint=hint,
            )
        if not copies:
            raise NotFound("volume.unknown", f'no volume named "{name}"', hint="run `stackd volume ls` to list volumes")
        if (rehearsal := latest_rehearsal(self._view)) is not None and rehearsal.owns(name):
            raise Refused("rehearsal.isolated", f"{name} belongs to a rehearsal, which writes to no backup target")
        return only_copy(self._view, copies, node)

    def _copies(self, name: str, node: str, limit: StackLimit | None = None) -> list[Volume]:
        """Return the per-node records of the local volumes called `name`, optionally only on `node`. If services use any of
        them, return only those.
        """
        found = sorted(self._view.copies_of(name), key=lambda copy: copy.key)
        found = [copy for copy in found if node in ("", copy.node_id, copy.hostname) and not copy.removing]
        if limit is not None:
            found = list(filter(LimitedAccess(self._view, limit).sees_copy, found))
        return [copy for copy in found if copy.holders] or found


def _check_fit(view: View, volume: str, node_id: NodeId, lineage: str) -> None:
    """Raise Refused if a restore would take a volume's services to a node that can't run them."""
    if copy_on(view, volume, node_id).holders:
        return
    holders = {holder for copy in replaced_copies(view, volume, node_id, lineage) for holder in copy.holders}
    names = {one.service for one in holders} or {one.service.name for one in undecided_volumes(view) if one.name == volume}
    services = list(filter(None, map(view.service_named, sorted(names))))
    if services and (why := why_unfit(view, services, node_id, holders)):
        hint = "choose another node with --to, or change the service or the node first"
        raise Refused("volume.unsuitable", f"cannot restore {volume} on {node_name(view, node_id)}: {why}", hint=hint)


def _unrestored_companions(view: View, volume: str, node_id: NodeId) -> tuple[tuple[str, str], ...]:
    companions = anonymous_companions(view, copy_on(view, volume, node_id))
    return tuple(
        (copy.name, copy.target) for copy in companions if copy.backup and copy.backup.at and not copy.backup.restored_as
    )


def _history_name(snapshot: Snapshot) -> str:
    return f"{snapshot.cluster[:6]}-{snapshot.lineage[:6]}" if snapshot.cluster else "unknown"


def _target_view(target: BackupTarget) -> backups.BackupTargetView:
    return backups.BackupTargetView(
        name=target.name, location=target.location, credentials=target.parts, changed_at=rfc3339(target.created_at)
    )
