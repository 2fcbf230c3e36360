"""Decides for which service a node may back up or restore a host folder, and warns of those that aren't backed up. No I/O.

Folders on file servers aren't backed up, because a node can't pause the writers on other hosts.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from stackd.api.agent.volumes import FolderAccess
from stackd.api.views import WarningView
from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import backup_folders, backup_folders_of
from stackd.engine.state.volumes.copies import copy_on
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.stack_data import latest_rehearsal
from stackd.manager.core.lookup import node_name
from stackd.spec.stack import BackupSettings, MountType, WhenLost


def service_backing_up(view: View, copy: Volume, stacks: Collection[str] | None = None) -> Service | None:
    """Return the service, from `stacks` if that is given, whose backup settings name a host folder.

    The same path may be another service's data on another node, so a folder in use must be named by one of its own users. The
    first by name wins, as for the schedule, so that a `before` command runs in the service that has it.
    """
    services: Iterable[Service] = view.services.values()
    if copy.holders:
        services = filter(None, (view.service_named(holder.service) for holder in copy.holders))
    permitted = [service for service in services if stacks is None or service.stack in stacks]
    permitted.sort(key=lambda service: service.name)
    versions = (*permitted, *(service.submitted for service in permitted))
    return next((version for version in versions if copy.name in backup_folders_of(view, version)), None)


def can_back_up(view: View, copy: Volume) -> bool:
    """Return True if a backup is meant to work for a copy. That includes a missing one, whose backup should fail loudly."""
    if copy.removing or "{{" in copy.name:
        return False
    if is_folder(copy.name):
        return bool(copy.holders) and service_backing_up(view, copy) is not None
    rehearsal = latest_rehearsal(view)
    return rehearsal is None or not rehearsal.owns(copy.name)


def folder_access(view: View, name: str, node_id: NodeId, stacks: Collection[str] | None = None) -> FolderAccess | None:
    """Return what a node needs to check a host folder, or None for a volume. Raises Refused unless a service backs it up."""
    if not is_folder(name):
        return None
    failure = f"cannot back up or restore the host folder {name} on {node_name(view, node_id)}"
    if (service := service_backing_up(view, copy_on(view, name, node_id), stacks)) is None:
        hint = f"add `folders: [{name}]` to `x-stackd.backup` of the service that writes to it"
        raise Refused("backup.folder.refused", f"{failure}: no backup settings name it", hint=hint)
    binds = tuple(one for one in spec_of(view, service.spec).container.mounts if one.type is MountType.BIND)
    return FolderAccess(service=service.id, mounts=binds, allowed=service.allowed)


def folder_warnings(view: View, service: Service, settings: BackupSettings) -> Iterator[WarningView]:
    """Yield a warning for each entry of `backup.folders` that doesn't get what the service's settings ask for."""
    spec = spec_of(view, service.spec)
    for entry in settings.folders:
        paths = backup_folders(spec, replace(settings, folders=(entry,)))
        if why := _why_unrecorded(view, service, paths[0]) if paths else _why_no_folder(view, service, entry):
            hint = "remove it from `backup.folders`, and back it up by other means"
            yield WarningView(message=f"{entry} of {service.name} is not backed up: {why}", hint=hint)
        elif paths and service.settings.when_lost is WhenLost.RESTORE:
            message = f"{service.name} waits if its node is lost, because only an admin restores the host folder {paths[0]}"
            yield WarningView(message=message, hint="use a named volume, or remove `when_lost: restore`")


def _why_no_folder(view: View, service: Service, entry: str) -> str:
    """Explain an entry that is no host folder. A relative path in git becomes a named volume, which is backed up anyway."""
    mounts = spec_of(view, service.spec).container.mounts
    is_volume = any(one.type is MountType.VOLUME and one.source and one.target.rstrip("/") == entry for one in mounts)
    return "" if is_volume else "it is not a host folder for a service's data"


def _why_unrecorded(view: View, service: Service, path: str) -> str:
    for task in filter(is_live, view.tasks_of_service(service.id)):
        is_running = task.spec == service.spec and view.status_of(task.id).state is TaskState.RUNNING
        if is_running and not copy_on(view, path, task.node_id).holders:
            return f"it is no directory on a disk of {node_name(view, task.node_id)}"
    return ""
