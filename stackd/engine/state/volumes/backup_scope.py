"""Lists the data that a service's backups cover (design/volumes).

Its file names its volumes and `backup.folders`. Its anonymous volumes are known once a node keeps them. A rebuilt cluster
learns of them from its survey of the target instead, so that it can restore them before the first start (`returning_volumes`).
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.dirty import GLOBAL_MODES
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values.data_identity import ForeignBackup
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import backup_folders
from stackd.engine.state.volumes.disposable import disposable_targets
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.engine.state.volumes.slot_volumes import kept_copies, mounts_again, service_volumes
from stackd.engine.state.volumes.task_data import copies_of_service
from stackd.spec.stack import ServiceSettings, TaskSpec


def backed_up_data(view: View, name: str, spec: TaskSpec, settings: ServiceSettings) -> tuple[str, ...]:
    """Return the names of the volumes and host folders that the backups of the service `name` cover."""
    declared = (*service_volumes(view, name, spec, settings.replicas), *backup_folders(spec, settings.backup))
    service = view.service_named(name)
    if service is None:
        return declared
    service = replace(service, settings=settings)
    kept = (copy.name for copy in anonymous_data(view, service, spec))
    return (*declared, *sorted({*kept, *returning_volumes(view, service, spec)}))


def anonymous_data(view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> list[Volume]:
    """Return the copies of a replica's kept anonymous volumes, without logs and caches. Without `slot`, cover all replicas."""
    copies = kept_copies(view, service, spec, slot)
    if not copies:
        return []
    disposable = disposable_targets(view, service, spec, slot)
    return [copy for copy in copies if copy.target not in disposable]


def returning_volumes(view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> list[str]:
    """Return the anonymous volumes of which another cluster has left a backup, for the replicas that have yet to start."""
    settings = service.settings.backup
    if settings is None:
        return []
    names = []
    for backup in _anonymous_backups(view, settings.to):
        own_slot = int(backup.volume.split(".")[-2])  # the name is SERVICE.SLOT.DIGEST
        if slot not in (None, own_slot) or not _has_slot(service, own_slot):
            continue
        if backup.volume != kept_volume_name(service.id, service.name, own_slot, backup.path):
            continue
        if mounts_again(service, spec, backup.path) and not has_been_placed(view, service, own_slot):
            names.append(backup.volume)
    return names


def anonymous_path(view: View, name: str) -> str:
    """Return the path in the container of an anonymous volume that is kept or may return, or "" for any other data."""
    recorded = (copy.target for copy in view.copies_of(name))
    surveyed = (backup.path for backup in _anonymous_backups(view) if backup.volume == name)
    return max((*recorded, *surveyed), default="")


def has_been_placed(view: View, service: Service, slot: int | None = None) -> bool:
    """Return True if a replica has had a node in this cluster. Without `slot`, any replica counts."""
    tasks = (task for task in view.each_task_of_service(service.id) if task.node_id and slot in (None, task.slot))
    if any(view.status_of(task.id).state >= TaskState.ASSIGNED for task in tasks):
        return True
    return has_own_backups(view, service)  # a stopped service may have no tasks left


def has_own_backups(view: View, service: Service) -> bool:
    """Return True if this cluster has backed up some of a service's data."""
    backups = (copy.backup for copy in copies_of_service(view, service) if copy.holders)
    return any(backup is not None and backup.at and not backup.restored_as for backup in backups)


def _anonymous_backups(view: View, target: str = "") -> list[ForeignBackup]:
    if view.cluster is None:
        return []
    surveys = (survey for survey in view.cluster.data_history.surveys if target in ("", survey.target))
    return [backup for survey in surveys for backup in survey.foreign if backup.path]


def _has_slot(service: Service, slot: int) -> bool:
    if service.settings.mode in GLOBAL_MODES:
        return slot == 0
    return 1 <= slot <= service.settings.replicas
