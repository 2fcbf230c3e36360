"""Says what a service's data is, and whether two services or versions have any in common (design/volumes).

Data is *exclusive* if two versions can't share it. That keeps a start-first update from running both at once, and old code
from starting on newer files. All that a task writes and keeps is exclusive, except for:

- the paths in a list such as `x-stackd.volumes.shared: [/app/uploads]`. `shared: true` exempts nothing: it says that replicas
  of one version can share their files, but not that old code can use what a newer version has written;
- logs and caches, with `logs_and_caches: shared`, and the volume that a cache server keeps for the sake of `restart`.

A mount that two versions can share still counts for placement and backups (`task_data`).
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from stackd.engine.state.dirty import GLOBAL_MODES
from stackd.engine.state.host_policy import is_within
from stackd.engine.state.model import Service, Task
from stackd.engine.state.sources.ownership import expand_volume_name
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import is_folder, kept_volume_name, names_overlap, normalize_name
from stackd.engine.state.volumes.slot_volumes import has_slot_template, kept_copies, with_slot
from stackd.spec.stack import Mount, MountType, TaskSpec
from stackd.spec.volumes.anonymous_volumes import keeps_cache
from stackd.spec.volumes.mount_kinds import HOST_PATHS, LASTING_VOLUMES, VOLUMES, MountKind, is_socket_name, mount_kind
from stackd.spec.volumes.mount_targets import is_database_directory
from stackd.spec.volumes.shared_mounts import is_shareable

_NO_MOUNT = Mount(type=MountType.VOLUME, target="")


class Data(NamedTuple):
    """The files behind one mount.

    - `volume`: the name of its volume, if that outlives a task.
    - `path`: its directory. A volume with `device: /srv/db` has both. One on a file server begins with the server's address.
    - `real_paths`: where nodes have found the path to lead through links.
    - `name_on_node`: the name of its copies (`Volume`), in which only a node fills in templates other than the slot.
    """

    volume: str = ""
    path: str = ""
    real_paths: tuple[str, ...] = ()
    name_on_node: str = ""
    mount: Mount = _NO_MOUNT
    is_shareable: bool = False

    @classmethod
    def behind(cls, mount: Mount, service: str, slot: int = 0) -> Data:
        """Return what the definition of a mount says alone. Without `slot`, a name for each replica stays a template."""
        volume = ""
        if mount.type in (MountType.VOLUME, MountType.CLUSTER) and ".Task.ID" not in mount.source:
            volume = expand_volume_name(mount.source, service)
        return cls(
            volume=with_slot(volume, service, slot),
            path=with_slot(_directory_of(mount), service, slot),
            name_on_node=with_slot(normalize_name(mount.source), service, slot),
            mount=mount,
        )

    @classmethod
    def named(cls, view: View, name: str) -> Data:
        """Return the data that a record calls `name`."""
        if "/" not in name:
            return cls(volume=name)
        return cls(path=name, real_paths=_real_paths(view, name))

    @property
    def name(self) -> str:
        """Return the name for records. A directory comes first, because a volume of another name can lead to it too."""
        return normalize_name(self.path) or self.volume

    @property
    def kind(self) -> MountKind:
        return mount_kind(self.mount)

    @property
    def is_written(self) -> bool:
        return not self.mount.read_only

    @property
    def is_on_node(self) -> bool:
        """Return True if every node has its own copy."""
        return is_folder(self.name) or self.kind in (MountKind.LOCAL_VOLUME, MountKind.ANONYMOUS_VOLUME)

    def is_same(self, other: Data) -> bool:
        """Return True if both are one volume or one directory, under whatever names."""
        if self.volume and self.volume == other.volume:
            return True
        return not self._directories.isdisjoint(other._directories)

    def overlaps(self, other: Data) -> bool:
        """Return True if both are the same, or one directory is inside the other."""
        if self.is_same(other):
            return True
        return any(names_overlap(ours, theirs) for ours in self._directories for theirs in other._directories)

    @property
    def _directories(self) -> set[str]:
        return {normalize_name(path).rstrip("/") for path in (self.path, *self.real_paths) if path}


class ServiceData(tuple[Data, ...]):
    """The data that a service reaches with one spec. Each property that narrows it returns a `ServiceData` again."""

    __slots__ = ()

    @classmethod
    def of(cls, view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> ServiceData:
        """Return the data of one replica or, without `slot`, of all."""
        # The spec lacks the image's `VOLUME` paths, which only the nodes report.
        anonymous = {copy.name: copy.target for copy in kept_copies(view, service, spec, slot)}
        return cls(_find_data(view, service, spec, slot, anonymous))

    @classmethod
    def of_task(cls, view: View, service: Service, task: Task) -> ServiceData:
        """Return the data of one task, without the volumes that only other versions of its image declare."""
        stored = view.specs.get(task.spec)
        if stored is None:
            return cls()
        anonymous = {data.name: data.target for data in view.status_of(task.id).data if not is_folder(data.name)}
        return cls(_find_data(view, service, stored.spec, task.slot, anonymous))

    @property
    def written(self) -> ServiceData:
        return self.where(lambda data: data.is_written)

    @property
    def stored(self) -> ServiceData:
        """Return the volumes, and the host folders in which the service may keep something."""
        volumes = VOLUMES | {MountKind.CLUSTER_VOLUME}
        return self.where(lambda data: data.kind in volumes or (data.is_written and _is_data_folder(data)))

    @property
    def exclusive(self) -> ServiceData:
        """Return what the service writes and keeps, and what another of its versions therefore must not use."""
        owned = self.where(lambda data: data.is_written or data.kind is MountKind.ANONYMOUS_VOLUME)
        return owned.where(lambda data: not data.is_shareable and _outlives_tasks(data))

    @property
    def anonymous(self) -> ServiceData:
        return self.where(lambda data: data.kind is MountKind.ANONYMOUS_VOLUME)

    def has_database_directory(self, spec: TaskSpec) -> bool:
        return any(is_database_directory(spec.container, target) for target in self.targets)

    @property
    def unshared_volumes(self) -> ServiceData:
        """Return the local named volumes, even read-only ones, that make an update stop-first."""
        return self.where(lambda data: data.kind is MountKind.LOCAL_VOLUME and not data.is_shareable)

    @property
    def names(self) -> set[str]:
        return {data.name for data in self}

    @property
    def names_on_node(self) -> set[str]:
        return {data.name_on_node for data in self}

    @property
    def targets(self) -> list[str]:
        """Return the paths in the container."""
        return sorted({data.mount.target for data in self})

    def where(self, condition: Callable[[Data], bool]) -> ServiceData:
        return ServiceData(filter(condition, self))

    def overlaps(self, others: Iterable[Data]) -> bool:
        """Return True if any file may belong both to this data and to `others`."""
        return any(data.overlaps(other) for other in others for data in self)

    def apart_from(self, others: ServiceData) -> ServiceData:
        return self.where(lambda data: not others.overlaps([data]))


def _find_data(view: View, service: Service, spec: TaskSpec, slot: int | None, anonymous: dict[str, str]) -> Iterator[Data]:
    """Yield the data behind the mounts of a spec, and the `anonymous` volumes, which are given as targets by name."""
    for mount in spec.container.mounts:
        shareable = is_shareable(service.settings, spec.container, mount.target)
        # Under Swarm's rules, the next task gets only the anonymous volumes that a node has reported.
        is_reported = mount.target in anonymous.values()
        is_kept = (bool(spec.lifecycle) or is_reported) and mount_kind(mount) is MountKind.ANONYMOUS_VOLUME
        slots = [slot or 0]
        if slot is None and (is_kept or has_slot_template(mount.source) or has_slot_template(_directory_of(mount))):
            slots = _slots_of(view, service)
        for number in slots:
            data = Data.behind(mount, service.name, number)
            if is_kept:
                name = kept_volume_name(service.id, service.name, number, mount.target)
                data = data._replace(volume=name, name_on_node=name)
            yield data._replace(real_paths=_real_paths(view, data.name), is_shareable=shareable)
    defined = {mount.target for mount in spec.container.mounts}
    for name, target in anonymous.items():
        if target not in defined:
            mount = Mount(type=MountType.VOLUME, target=target)
            shareable = is_shareable(service.settings, spec.container, target) or keeps_cache(spec, service.settings)
            yield Data(volume=name, name_on_node=name, mount=mount, is_shareable=shareable)


def _slots_of(view: View, service: Service) -> list[int]:
    """Return the slots that a service has, and those that have opened data. They may have gaps."""
    slots = {0} if service.settings.mode in GLOBAL_MODES else {1, *range(1, service.settings.replicas + 1)}
    if (record := view.data_writers.get(service.name)) is not None:
        slots.update(copy.slot for writer in record.writers for copy in writer.copies)
    return sorted(slots)


def _outlives_tasks(data: Data) -> bool:
    if data.kind is MountKind.ANONYMOUS_VOLUME:
        return bool(data.volume)
    return data.kind in LASTING_VOLUMES or _is_data_folder(data)


def _is_data_folder(data: Data) -> bool:
    return data.kind is MountKind.DATA_FOLDER and is_folder(data.path)


def _real_paths(view: View, name: str) -> tuple[str, ...]:
    if not is_folder(name):
        return ()
    return tuple(sorted({copy.found.real_path for copy in view.copies_of(name) if copy.found and copy.found.real_path}))


def _directory_of(mount: Mount) -> str:
    """Return the directory behind a mount, or "" for a socket, a device file, or a `device` such as "tmpfs"."""
    options = dict(mount.driver_options)
    path = mount.source if mount_kind(mount) in HOST_PATHS else options.get("device", "")
    if "/" not in path or is_socket_name(path) or is_within(path, "/dev"):
        return ""
    servers = (option.removeprefix("addr=") for option in options.get("o", "").split(",") if option.startswith("addr="))
    return next(servers, "") + posixpath.normpath(path)
