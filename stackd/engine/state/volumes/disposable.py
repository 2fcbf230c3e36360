"""Decides which of a task's mounts are disposable: logs and caches, without which it may start (design/068).

They are recorded like data and never deleted, but nothing waits for them.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.state.model import Service
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import protected_folders
from stackd.engine.state.volumes.persistent_volumes import normalize_name, persistent_volumes, writable_mounts
from stackd.engine.state.volumes.slot_volumes import kept_copies, with_slot
from stackd.spec.stack import Mount, MountType, ServiceSettings, TaskSpec, WhenLost
from stackd.spec.stack.service import HostFolders, LogsAndCaches
from stackd.spec.volumes.mount_kinds import HOST_PATHS, MountKind, mount_kind
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS, holds_database


def disposable_targets(view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> set[str]:
    """Return the paths in the container at which a replica, or any, has only logs or a cache."""
    mounts = _with_image_volumes(view, service, spec, slot)
    listed = [mount for mount in mounts if mount.target in LOG_AND_CACHE_TARGETS]
    if not listed:
        return set()
    if service.one_off is not None:
        service = view.service_named(service.one_off.service) or service
    if service.settings.logs_and_caches is LogsAndCaches.DATA:
        return set()
    if any(holds_database(spec.container, mount.target) for mount in mounts if not mount.read_only):
        return set()  # a database may need its logs to recover
    protected = {normalize_name(mount.source) for mount in mounts if mount.source and mount not in listed}
    protected.update(protected_folders(view, service, spec))
    unprotected = (mount for mount in listed if normalize_name(mount.source) not in protected)
    return {mount.target for mount in unprotected if _may_lose(service.settings, mount)}


def writes_only_disposable(view: View, service: Service, spec: TaskSpec) -> bool:
    """Return True if all writable mounts of a service, including its image's volumes, are logs, caches or sockets."""
    written = {mount.target for mount in writable_mounts(spec) if mount_kind(mount) is not MountKind.SOCKET}
    if not written <= LOG_AND_CACHE_TARGETS:
        return False
    written.update(copy.target for copy in kept_copies(view, service, spec))
    return written <= disposable_targets(view, service, spec)


def disposable_data(view: View, service: Service, spec: TaskSpec, slot: int) -> set[str]:
    """Return the names of a replica's disposable data. A named volume keeps its users together, so all of them must agree."""
    names = _disposable_names(view, service, spec, slot)
    if not names:
        return names
    for name in names.intersection(with_slot(template, service.name, slot) for template in persistent_volumes(spec)):
        others = (holder for holder in _holders_of(view, name) if holder.service != service.name)
        if not all(_verdicts(view, name, others)):
            names.remove(name)
    return names


def is_disposable(view: View, copy: Volume) -> bool:
    """Return True if a copy has users, and all can do without it. A stale one is judged by the users of the other copies."""
    verdicts = _verdicts(view, copy.name, copy.holders or _holders_of(view, copy.name))
    return bool(verdicts) and all(verdicts)


def _holders_of(view: View, name: str) -> list[Holder]:
    return [holder for copy in view.copies_of(name) for holder in copy.holders]


def _verdicts(view: View, name: str, holders: Iterable[Holder]) -> list[bool]:
    """Return, for each of the holders' services that still mounts the named data, whether it can do without it."""
    verdicts = []
    for service_name, slot in {holder.service: holder.slot for holder in holders}.items():
        service = view.service_named(service_name)
        if service is None or (row := view.specs.get(service.spec)) is None:
            continue
        if name in _names_by_target(view, service, row.spec, slot).values():
            verdicts.append(name in _disposable_names(view, service, row.spec, slot))
    return verdicts


def _disposable_names(view: View, service: Service, spec: TaskSpec, slot: int) -> set[str]:
    targets = disposable_targets(view, service, spec, slot)
    if not targets:
        return set()
    return {name for target, name in _names_by_target(view, service, spec, slot).items() if target in targets}


def _names_by_target(view: View, service: Service, spec: TaskSpec, slot: int) -> dict[str, str]:
    """Return the name under which each of a replica's mounts would be recorded."""
    names = {copy.target: copy.name for copy in kept_copies(view, service, spec, slot)}
    for mount in spec.container.mounts:
        if mount.type is MountType.BIND:
            names[mount.target] = normalize_name(mount.source)
        elif mount.source:
            names[mount.target] = with_slot(mount.source, service.name, slot)
    return names


def _with_image_volumes(view: View, service: Service, spec: TaskSpec, slot: int | None) -> list[Mount]:
    """Return the mounts of a spec, and the anonymous volumes that nodes have reported for it."""
    reported = {copy.target for copy in kept_copies(view, service, spec, slot)}
    return [*spec.container.mounts, *(Mount(type=MountType.VOLUME, target=target) for target in reported)]


def _may_lose(settings: ServiceSettings, mount: Mount) -> bool:
    """Return True unless a service's settings pin or back up a mount of this kind."""
    kind = mount_kind(mount)
    if kind in HOST_PATHS or kind is MountKind.PACKED_FILES:
        is_exempt = settings.logs_and_caches in (LogsAndCaches.DISPOSABLE, LogsAndCaches.SHARED)
        return is_exempt or settings.host_folders is not HostFolders.LOCAL
    if mount.source:
        return settings.when_lost is WhenLost.EMPTY and settings.backup is None
    return settings.when_lost is not WhenLost.RESTORE
