"""Decides which host folders are backed up, and which tasks a folder's backup or restore affects.

A service's backups cover its volumes, but a bind mount only if `backup.folders` lists the mount. Such a folder is
*protected*: `task_data` counts the folder as data for every service of the stack that writes to it.
"""

from __future__ import annotations

from stackd.engine.state.host_policy import is_within
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import host_folders, is_folder, normalize_name, writable_folders
from stackd.spec.stack import BackupSettings, TaskSpec


def backup_folders(spec: TaskSpec, settings: BackupSettings | None) -> tuple[str, ...]:
    """Return the host paths of the writable bind mounts that `backup.folders` lists, by host path or by container path."""
    if settings is None or not settings.folders:
        return ()
    listed = set(map(normalize_name, settings.folders))
    paths = []
    for path, mount in writable_folders(spec).items():
        if "{{" in path:  # only the node can expand a template
            continue
        if "@" in path:  # in a snapshot's label, @ separates the name from the node
            continue
        if path in listed or normalize_name(mount.target) in listed:
            paths.append(path)
    return tuple(paths)


def backup_folders_of(view: View, service: Service) -> tuple[str, ...]:
    stored = view.specs.get(service.spec)
    if stored is None:
        return ()
    return backup_folders(stored.spec, service.settings.backup)


def protected_folders(view: View, service: Service, spec: TaskSpec) -> list[str]:
    """Return the folders of a spec that any service of its stack backs up.

    While such a folder is restored, every service that writes to the folder waits, even a service without backup settings.
    """
    paths = writable_folders(spec)
    if not paths:
        return []
    protected: set[str] = set()
    for sibling in view.services_of_stack(service.stack):
        submitted = sibling.submitted
        if submitted.settings.backup is not None:
            protected.update(backup_folders_of(view, submitted))
    return [path for path in paths if path in protected]


def reaches_folder(spec: TaskSpec, name: str) -> bool:
    """Return True if `name` is a host folder, and a task mounts that folder, a subfolder, or a writable parent folder.

    For `/srv/db`, any mount of `/srv/db` or `/srv/db/logs` counts, even a read-only mount. `/srv` counts only if writable.
    """
    if not is_folder(name):
        return False
    for mount in host_folders(spec):
        path = normalize_name(mount.source)
        if is_within(path, name):
            return True
        if is_within(name, path) and not mount.read_only:
            return True
    return False
