"""A task's data: whatever it would lose by moving to another node (design/068).

Each kind is recorded as a `Volume`, and then follows the same rules. A named volume is known from the spec. A host folder or
a kept anonymous volume is known once a node has reported it (`TaskStatus.data`).
"""

from __future__ import annotations

import enum

from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import protected_folders
from stackd.engine.state.volumes.disposable import disposable_data
from stackd.engine.state.volumes.persistent_volumes import is_folder, writable_folders
from stackd.engine.state.volumes.slot_volumes import kept_copies, replica_volumes, service_volumes
from stackd.spec.stack import TaskSpec, WhenLost
from stackd.spec.stack.service import HostFolders

TASK_DATA_LEVEL = 8
"""Cluster feature level from which host folders and anonymous volumes are recorded."""


class DataKind(enum.StrEnum):
    VOLUME = "volume"
    FOLDER = "host folder"
    ANONYMOUS = "anonymous volume"


def kind_of(copy: Volume) -> DataKind:
    return DataKind.FOLDER if is_folder(copy.name) else DataKind.ANONYMOUS if copy.target else DataKind.VOLUME


def describe_data(copy: Volume) -> str:
    """Return a copy's kind and name for a message, such as "host folder /srv/db"."""
    return f"{kind_of(copy)} {copy.name}" + (f" ({copy.target})" if copy.target else "")


def holder_of(service: Service, task: Task) -> Holder:
    """Return the record that names a task's slot as a user of data. It has the service's name, so a redeployed stack finds
    its data. A one-off command (`stackd run`) counts as a replica of the service whose settings it uses.
    """
    if service.one_off is not None:
        return Holder(service=service.one_off.service, slot=service.one_off.slot)
    return Holder(service=service.name, slot=task.slot)


def data_of_task(view: View, task: Task) -> tuple[str, ...]:
    """Return the names of the data that a task mounts, or is about to mount."""
    service, row = view.services.get(task.service_id), view.specs.get(task.spec)
    return data_of_slot(view, service, row.spec, task.slot) if service is not None and row is not None else ()


def data_of_slot(view: View, service: Service, spec: TaskSpec, slot: int) -> tuple[str, ...]:
    """Return the names of all data that a replica mounts with `spec`."""
    folders = dict.fromkeys((*_known_folders(view, spec, slot), *(protected_folders(view, service, spec) if slot else ())))
    return (*replica_volumes(view, service.name, spec, slot), *folders, *kept_volumes(view, service, spec, slot))


def copies_of_service(view: View, service: Service) -> list[Volume]:
    """Return the copies of all data that a service's replicas mount, on any node."""
    row = view.specs.get(service.spec)
    if row is None:
        return []
    names = (*service_volumes(view, service.name, row.spec, service.settings.replicas), *writable_folders(row.spec))
    return [*kept_copies(view, service, row.spec), *(copy for name in names for copy in view.copies_of(name))]


def pinning_data(view: View, service: Service, spec: TaskSpec, slot: int) -> tuple[str, ...]:
    """Return the names of the data without which a replica must not start."""
    names = _awaited_kinds(view, service, spec, slot)
    if not names:
        return ()
    disposable = disposable_data(view, service, spec, slot)
    return tuple(name for name in names if name not in disposable)


def _awaited_kinds(view: View, service: Service, spec: TaskSpec, slot: int) -> tuple[str, ...]:
    """Return the names of a replica's data of the kinds for which its settings make it wait."""
    if not slot or service.settings.when_lost is WhenLost.EMPTY:
        return replica_volumes(view, service.name, spec, slot)
    known = (
        path
        for path in _known_folders(view, spec, slot)
        if _folders_pin(view, service, spec) or _awaits_disk(view, service, slot, path)
    )
    folders = dict.fromkeys((*known, *protected_folders(view, service, spec)))
    return (*replica_volumes(view, service.name, spec, slot), *folders, *kept_volumes(view, service, spec, slot))


def is_pinned(view: View, task: Task) -> bool:
    """Return True if a task has data without which it must not start on another node."""
    service, row = view.services.get(task.service_id), view.specs.get(task.spec)
    return service is not None and row is not None and bool(pinning_data(view, service, row.spec, task.slot))


def users_of(view: View, copy: Volume, *, pinned: bool = False) -> list[Holder]:
    """Return the holders of a copy whose services still mount it or, with `pinned`, can't go elsewhere without it."""
    return [
        holder
        for holder in copy.holders
        if (service := view.service_named(holder.service)) is not None and (row := view.specs.get(service.spec)) is not None
        if copy.name in (pinning_data if pinned else data_of_slot)(view, service, row.spec, holder.slot)
    ]


def kept_volumes(view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> tuple[str, ...]:
    """Return the names of the recorded anonymous volumes that one replica, or any, gets again with `spec`."""
    return tuple(sorted({copy.name for copy in kept_copies(view, service, spec, slot)}))


def _known_folders(view: View, spec: TaskSpec, slot: int) -> list[str]:
    """Return the writable host folders that some node has on its own disk. Those of global services describe their hosts."""
    return [path for path in writable_folders(spec) if view.copies_of(path)] if slot and spec.container.mounts else []


def _awaits_disk(view: View, service: Service, slot: int, path: str) -> bool:
    """Return True if a replica's own folder is a bare mount point, which no dialect may start on."""
    holder = Holder(service=service.name, slot=slot)
    return any(copy.lacks_disk and holder in copy.holders for copy in view.copies_of(path))


def _folders_pin(view: View, service: Service, spec: TaskSpec) -> bool:
    """Apply the dialect's default: under Swarm, people fail over between folders that they keep in step themselves."""
    origin = service.one_off and view.service_named(service.one_off.service)
    if origin and (row := view.specs.get(origin.spec)) is not None:
        service, spec = origin, row.spec
    chosen = service.settings.host_folders
    return chosen is HostFolders.LOCAL if chosen else bool(spec.lifecycle)
