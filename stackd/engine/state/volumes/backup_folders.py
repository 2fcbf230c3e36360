"""Decides which host folders are backed up (`backup.folders`), and which tasks must hold still for that."""

from __future__ import annotations

from stackd.engine.state.host_policy import is_within
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import host_folders, is_folder, normalize_name, writable_folders
from stackd.engine.state.volumes.slot_volumes import service_volumes
from stackd.spec.stack import BackupSettings, ServiceSettings, TaskSpec


def backup_folders(spec: TaskSpec, settings: BackupSettings | None) -> tuple[str, ...]:
    """Return the host paths of the writable bind mounts that backup settings name."""
    if settings is None or not settings.folders:
        return ()
    folders = writable_folders(spec).items()
    entries = set(map(normalize_name, settings.folders))
    named = (path for path, mount in folders if path in entries or normalize_name(mount.target) in entries)
    return tuple(path for path in named if "{{" not in path and "@" not in path)  # @ separates the node in a snapshot's label


def backed_up_data(view: View, service: str, spec: TaskSpec, settings: ServiceSettings) -> tuple[str, ...]:
    """Return the names of the data that a service's backups cover: its named volumes, and the folders that it names."""
    return (*service_volumes(view, service, spec, settings.replicas), *backup_folders(spec, settings.backup))


def backup_folders_of(view: View, service: Service) -> tuple[str, ...]:
    return backup_folders(row.spec, service.settings.backup) if (row := view.specs.get(service.spec)) is not None else ()


def protected_folders(view: View, service: Service, spec: TaskSpec) -> list[str]:
    """Return the folders of a spec that any service of its stack backs up. All their users wait while one is restored."""
    if not spec.container.mounts or not (paths := writable_folders(spec)):
        return []
    owners = (one.submitted for one in view.services_of_stack(service.stack) if one.submitted.settings.backup is not None)
    protected = {path for one in owners for path in backup_folders_of(view, one)}
    return [path for path in paths if path in protected]


def reaches_folder(spec: TaskSpec, name: str) -> bool:
    """Return True if `name` is a host folder, and a task mounts it, a part of it, or a writable folder around it."""
    sources = ((normalize_name(one.source), one.read_only) for one in (host_folders(spec) if is_folder(name) else ()))
    return any(is_within(path, name) or (is_within(name, path) and not read_only) for path, read_only in sources)
