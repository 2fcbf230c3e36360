"""Finds the backups that would silently leave out a service's host folders."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator

from msgspec.structs import replace

from stackd.engine.state.dirty import GLOBAL_MODES
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import backup_folders
from stackd.engine.state.volumes.persistent_volumes import writable_folders
from stackd.manager.views.hazards.definitions import DefinedService, Definition
from stackd.spec.hazards import Hazard
from stackd.spec.stack import BackupSettings
from stackd.spec.stack.service import HostFolders
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS


def find_unnamed_folders(_view: View, definition: Definition) -> Iterator[Hazard]:
    """Yield a hazard for each `backup` key that doesn't say whether its service's host folders belong to it."""
    for service in definition.services:
        backup = service.settings.backup
        if backup is None or backup.folders or backup.skips_folders:
            continue
        covered = {path for other in definition.services for path in backup_folders(other.task, other.settings.backup)}
        targets = [target for path, target in _data_folders(service, backup).items() if path not in covered]
        if targets:
            listed = ", ".join(targets)
            yield Hazard(
                code="backup.folder.unnamed",
                subject=service.name,
                message=f"the backup of {service.name} leaves out the host folders at {listed}",
                choices=(f"to include them, add `folders: [{listed}]` to `backup`", "to leave them out, add `folders: []`"),
                key=f"services.{service.name}.x-stackd.backup",
            )


def _data_folders(service: DefinedService, backup: BackupSettings) -> dict[str, str]:
    """Return the container path of each host folder that a backup could include, and that has more than logs or a cache."""
    if service.settings.mode in GLOBAL_MODES or service.settings.host_folders is HostFolders.SYNCED:
        return {}
    mounts = writable_folders(service.task)
    paths = backup_folders(service.task, replace(backup, folders=tuple(mounts)))
    targets = {path: posixpath.normpath(mounts[path].target) for path in paths}
    return {path: target for path, target in targets.items() if target not in LOG_AND_CACHE_TARGETS}
