"""Automatic restore of volumes whose node is lost, for services that opt in.

The last backup is restored on another node and the services move there. If the lost node returns, its copy is kept but is not
mounted. A node that has left the cluster isn't lost. `manager.views.services.auto_restores` announces each restore.

That announcement is a problem of its own, because the service's alert may have been sent before the restore had a time.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator
from typing import NamedTuple

from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.ids import NodeId
from stackd.base.time import MINUTE, SECOND, Instant, after
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.slots.slots import is_only_silent
from stackd.engine.state.model import Service
from stackd.engine.state.nodes.absence import lost_at
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.values import SYSTEM, NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import (
    is_disputed,
    is_gone,
)
from stackd.engine.state.volumes.departures import has_left
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.stack_data import volumes_of
from stackd.engine.state.volumes.task_data import users_of
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.volumes.backups import VolumeBackups, snapshot_label
from stackd.manager.volumes.choice import Need, choose_snapshot
from stackd.manager.volumes.moves import volume_group
from stackd.spec.stack import WhenLost

log = logging.getLogger(__name__)

POLL_INTERVAL_SECONDS = 20.0
RETRY = 5 * MINUTE


class LostVolumeGroup(NamedTuple):
    """Volumes on one lost node that must be restored together, the services that use them, and the time of that restore."""

    copies: list[Volume]
    services: list[Service]
    due_at: Instant

    @property
    def holders(self) -> set[Holder]:
        return {holder for copy in self.copies for holder in copy.holders}


def planned_restores(view: View) -> Iterator[LostVolumeGroup]:
    """Yield the volumes that are going to be restored automatically unless they return, grouped by the services that use them.

    A group qualifies only if all its services opt in and all its volumes have a backup.
    """
    due_times = {copy.key: due_at for copy in view.volumes.values() if (due_at := _due_at(view, copy)) is not None}
    seen: set[str] = set()
    for key in sorted(due_times, key=lambda key: (due_times[key], key)):
        copy = view.volumes.get(key)
        if copy is None or key in seen or not users_of(view, copy, pinned=True):
            continue
        together, services = volume_group(view, copy)
        copies = [member for member in together if member.key in due_times]
        seen.update(member.key for member in copies)
        wants = services and all(service.settings.when_lost is WhenLost.RESTORE for service in services)
        if wants and all(_is_restorable(view, member) for member in copies):
            yield LostVolumeGroup(copies, services, max(due_times[member.key] for member in copies))


def find_lost_volumes(view: View, now: Instant) -> Iterator[LostVolumeGroup]:
    """Yield the planned restores that are due."""
    return (group for group in planned_restores(view) if group.due_at <= now)


def _due_at(view: View, copy: Volume) -> Instant | None:
    """Return when an absent copy counts as lost: at once if its node was removed, and otherwise after a wait. Return None
    if the copy is there, has left with its node, or is on a node that is being rebooted.
    """
    if has_left(view, copy):
        return None
    status = view.node_statuses.get(copy.node_id)
    if status is None:
        return Instant(0)
    absent_since = []
    if is_gone(copy):  # a disk may only be mounted late
        absent_since.append(copy.found_at)
    if status.state is NodeState.DOWN and not is_only_silent(view, status.id):
        absent_since.append(max(status.at, status.host_lost_at))
    if not absent_since:
        return None
    return lost_at(view, copy.node_id, min(absent_since))


def _restored_part(view: View, group: LostVolumeGroup, now: Instant) -> Volume | None:
    """Return a volume of the group's replicas that is already on another node, as after an interrupted restore, or None."""
    names = {name for service in group.services for name in volumes_of(view, service) if not is_folder(name)}
    copies = (copy for name in sorted(names) for copy in view.copies_of(name))
    return next((copy for copy in copies if group.holders.intersection(copy.holders) and not _is_lost(view, copy, now)), None)


def _is_lost(view: View, copy: Volume, now: Instant) -> bool:
    due_at = _due_at(view, copy)
    return due_at is not None and due_at <= now


def _is_restorable(view: View, copy: Volume) -> bool:
    """Return True if a lost node's volume can be restored automatically: it has a backup, no global service uses it, and no
    other node has a volume of the same name in use, which would conflict with the restore.
    """
    if is_folder(copy.name):  # that needs an admin
        return False
    is_alone = sum(bool(other.holders) or is_disputed(other) for other in view.copies_of(copy.name)) == 1
    return is_alone and all(holder.slot for holder in copy.holders) and copy.backup is not None and bool(copy.backup.at)


def choose_restore_node(
    view: View, services: list[Service], only: NodeId | None = None, holders: Collection[Holder] = ()
) -> NodeId | None:
    """Return the node with the fewest tasks that can run all the services and restore backups, or None. `only` rules out all
    other nodes.
    """
    found = [
        (len(view.tasks_of_node(status.id)), status.id)
        for status in view.node_statuses.values()
        if status.state is NodeState.READY
        and only in (None, status.id)
        and BACKUP_FEATURE in status.description.features
        and not why_unfit(view, services, status.id, holders)
    ]
    return min(found)[1] if found else None


class AutoRestorer:
    """Restores the volumes of a node that stays down onto another node, from their last backup, for services that opt in."""

    def __init__(self, writer: Writer, backups: VolumeBackups) -> None:
        self._writer = writer
        self._backups = backups
        self._not_before: dict[str, Instant] = {}
        self.controller = Controller(
            "auto-restore", self._reconcile, (), POLL_INTERVAL_SECONDS, delay_seconds=POLL_INTERVAL_SECONDS
        )

    async def _reconcile(self) -> None:
        """Restore the volumes of lost nodes from backup on other nodes. One at a time is enough, because a node usually has
        only one database.
        """
        now = self._writer.deadline_time()
        for one in list(find_lost_volumes(self._writer.view, now)):
            name = one.copies[0].name
            if self._not_before.get(name, now) > now:
                continue
            try:
                with self.controller.isolated(f"restore volume {name}", name):
                    await self._restore(one)
            except StackdError as error:
                self._not_before[name] = after(now, RETRY)
                log.warning(
                    "failed to restore volume: volume=%s retry_seconds=%s error=%s", name, RETRY // SECOND, error.message
                )

    async def _restore(self, one: LostVolumeGroup) -> None:
        view = self._writer.view
        restored = _restored_part(view, one, self._writer.deadline_time())  # a task needs all of its volumes on one node
        node_id = choose_restore_node(view, one.services, restored.node_id if restored is not None else None, one.holders)
        if node_id is None and restored is not None:
            message = f"{restored.name} is already on {restored.hostname}, which cannot restore backups or run the services now"
            raise Refused("volume.unsuitable", message)
        if node_id is None:
            raise NotFound("backup.restic.missing", "no node has both restic and room for the services")
        for copy in one.copies:
            target = self._backups.target("", copy.backup)
            found = await self._backups.snapshots(target, snapshot_label(view, copy), node_id)
            latest = choose_snapshot(view, Need(copy.name, copy, is_unattended=True), found)
            if latest is None:
                raise NotFound("backup.snapshot.unknown", f"{copy.name} has no snapshot in {target.name}")
            async for _ in self._backups.restore(copy.name, latest, target, node_id, SYSTEM, replaces_lost_data=True):
                pass
