"""Decides which of a task's mounts are disposable: logs and caches, without which the task may start (design/volumes).

Only the exact paths in `LOG_AND_CACHE_TARGETS` qualify. Matching "log" or "cache" in a path would be unsafe, because Kafka,
BIND and MySQL keep data under such names. The volume that a cache server keeps for the sake of `restart` qualifies too.

A disposable copy is never deleted. It is recorded like other data, so that a user can list, remove or pin the copy without
a restart. But `task_data.pinning_data` leaves the copy out, so its node is only a preference for the scheduler.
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
from stackd.spec.volumes.anonymous_volumes import keeps_cache
from stackd.spec.volumes.mount_kinds import HOST_PATHS, MountKind, mount_kind
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS, holds_database


def disposable_targets(view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> set[str]:
    """Return the paths in the container at which a replica has only logs or a cache. Without `slot`, cover all replicas."""
    mounts = _with_image_volumes(view, service, spec, slot)
    if mounts and keeps_cache(spec, service.settings):
        return {mount.target for mount in mounts if _may_lose(service.settings, mount)}
    candidates = [mount for mount in mounts if mount.target in LOG_AND_CACHE_TARGETS]
    if not candidates:
        return set()
    if service.one_off is not None:  # `stackd run` follows the settings of the original service
        service = view.service_named(service.one_off.service) or service
    if service.settings.logs_and_caches is LogsAndCaches.DATA:
        return set()
    if any(holds_database(spec.container, mount.target) for mount in mounts if not mount.read_only):
        return set()  # a database may need its logs to recover
    # A volume or folder is data after all if it is also mounted at an ordinary path. So is a folder that is backed up.
    data_sources = {normalize_name(mount.source) for mount in mounts if mount.source and mount not in candidates}
    data_sources.update(protected_folders(view, service, spec))
    remaining = (mount for mount in candidates if normalize_name(mount.source) not in data_sources)
    return {mount.target for mount in remaining if _may_lose(service.settings, mount)}


def writes_only_disposable(view: View, service: Service, spec: TaskSpec) -> bool:
    """Return True if all writable mounts of a service, including its image's volumes, are logs, caches or sockets."""
    written = {mount.target for mount in writable_mounts(spec) if mount_kind(mount) is not MountKind.SOCKET}
    if not written <= LOG_AND_CACHE_TARGETS:
        return False
    written.update(copy.target for copy in kept_copies(view, service, spec))
    return written <= disposable_targets(view, service, spec)


def disposable_data(view: View, service: Service, spec: TaskSpec, slot: int) -> set[str]:
    """Return the names of a replica's disposable volumes and host folders."""
    names = _disposable_names(view, service, spec, slot)
    if not names:
        return names
    # A named volume keeps its users on one node, so it is disposable only if the other services can lose it too.
    named_volumes = (with_slot(template, service.name, slot) for template in persistent_volumes(spec))
    for name in names.intersection(named_volumes):
        others = (holder for holder in _holders_of(view, name) if holder.service != service.name)
        if not all(_disposable_for_each_service(view, name, others)):
            names.remove(name)
    return names


def is_disposable(view: View, copy: Volume) -> bool:
    """Return True if services use a copy, and it is disposable for all of them."""
    holders = copy.holders or _holders_of(view, copy.name)  # a stale copy is judged by the users of the other copies
    answers = _disposable_for_each_service(view, copy.name, holders)
    return bool(answers) and all(answers)


def _holders_of(view: View, name: str) -> list[Holder]:
    return [holder for copy in view.copies_of(name) for holder in copy.holders]


def _disposable_for_each_service(view: View, name: str, holders: Iterable[Holder]) -> list[bool]:
    """Return an answer for each of the holders' services that still mounts the named data: True if it can lose the data."""
    answers = []
    slot_by_service = {holder.service: holder.slot for holder in holders}  # one replica answers for its service
    for service_name, slot in slot_by_service.items():
        service = view.service_named(service_name)
        if service is None:
            continue
        stored = view.specs.get(service.spec)
        if stored is None:
            continue
        if name in _names_by_target(view, service, stored.spec, slot).values():
            answers.append(name in _disposable_names(view, service, stored.spec, slot))
    return answers


def _disposable_names(view: View, service: Service, spec: TaskSpec, slot: int) -> set[str]:
    """Return the names of the data at a replica's `disposable_targets`, whether or not other services need the data."""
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
        # The defaults set `host_folders: local`, and exempt logs and caches with one of these two values.
        if settings.logs_and_caches in (LogsAndCaches.DISPOSABLE, LogsAndCaches.SHARED):
            return True
        return settings.host_folders is not HostFolders.LOCAL
    if mount.source:  # a named volume
        return settings.when_lost is WhenLost.EMPTY and settings.backup is None
    # `when_lost: restore` brings back every anonymous volume.
    return settings.when_lost is not WhenLost.RESTORE
