"""Says which storage a replica finds at a path, and which paths its settings name. Pure."""

from __future__ import annotations

import posixpath
from pathlib import PurePosixPath
from typing import NamedTuple

from stackd.api.agent.data_paths import Location
from stackd.engine.state.volumes.persistent_volumes import is_folder, kept_volume_name, normalize_name
from stackd.engine.state.volumes.slot_volumes import with_slot
from stackd.images.model import ImageSettings
from stackd.manager.deploy.orphaned_volumes import with_service_name
from stackd.spec.stack import Mount, MountType, TaskSpec
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind
from stackd.spec.volumes.mount_targets import paths_in

_KEPT_KINDS = (MountKind.LOCAL_VOLUME, MountKind.DATA_FOLDER)
_UNNAMED_KINDS = (MountKind.ANONYMOUS_VOLUME, MountKind.TASK_VOLUME, MountKind.TASK_FOLDER)


class Version(NamedTuple):
    """One definition of a service. `service_id` is "" if the deployment creates the service.

    `kept_targets` are the paths at which its replica has anonymous volumes that are data.
    """

    stack: str
    service: str
    service_id: str
    spec: TaskSpec
    kept_targets: tuple[str, ...] = ()


class Storage(NamedTuple):
    """The mount to which a path leads. It has a `location` if it is on the node's disk, and the next task gets it again."""

    mount: Mount
    location: Location | None

    @property
    def is_always_new(self) -> bool:
        return self.location is None and mount_kind(self.mount) in _UNNAMED_KINDS

    @property
    def is_anonymous(self) -> bool:
        return mount_kind(self.mount) is MountKind.ANONYMOUS_VOLUME


class Layout:
    """The mounts of one replica by their paths. `image_volumes` has those that only its image declares."""

    def __init__(self, version: Version, slot: int, image: ImageSettings) -> None:
        self.version = version
        self.container = version.spec.container
        self._slot = slot
        self._image = image
        self.mounts = {normalize_name(mount.target): mount for mount in self.container.mounts}
        self.declared = {normalize_name(path) for path in image.volumes if path.startswith("/")}
        self.image_volumes = self.declared - self.mounts.keys()
        for path in self.image_volumes:
            self.mounts[path] = Mount(type=MountType.VOLUME, target=path)

    def storage_at(self, path: str) -> Storage | None:
        """Return the storage of the innermost mount around a path, or None if the path is in the container's own layer."""
        inner = PurePosixPath(path)
        for folder in (inner, *inner.parents):
            if (mount := self.mounts.get(str(folder))) is None:
                continue
            name = self._name_of(mount)
            if not name or "{{" in name:
                return Storage(mount, None)
            parts = PurePosixPath(mount.subpath, inner.relative_to(folder)).parts
            return Storage(mount, Location(name=name, path="/".join(parts)))
        return None

    def location_at(self, path: str) -> Location | None:
        storage = self.storage_at(path)
        return None if storage is None else storage.location

    def variables(self) -> dict[str, str]:
        """Return the container's variables, with those of its image."""
        entries = (entry.partition("=") for entry in (*self._image.env, *self.container.env))
        return {name: value for name, _, value in entries}

    def named_paths(self) -> set[str]:
        """Return the absolute paths in the program's variables and command."""
        entrypoint = self.container.entrypoint or self._image.entrypoint
        command = self.container.command or self._image.command
        return {path for text in (*self.variables().values(), *entrypoint, *command) for path in paths_in(text)}

    def known_paths(self) -> set[str]:
        """Return the named paths, and the weaker signs of where the program looks: its directory and its image's volumes."""
        directory = self.container.working_dir or self._image.working_dir
        return {*self.named_paths(), *paths_in(directory), *self.declared}

    def _name_of(self, mount: Mount) -> str:
        version = self.version
        kind = mount_kind(mount)
        if kind in _KEPT_KINDS:
            return normalize_name(with_service_name(with_slot(mount.source, version.service, self._slot), version.service))
        is_kept = version.spec.lifecycle or mount.target in version.kept_targets
        if kind is MountKind.ANONYMOUS_VOLUME and is_kept and version.service_id:
            return kept_volume_name(version.service_id, version.service, self._slot, mount.target)
        return ""


def full_path(location: Location) -> PurePosixPath:
    """Return one spelling for a location, since two host folders may contain the same directory."""
    return PurePosixPath(location.name, location.path)


def host_path(location: Location, volumes_directory: str) -> str:
    if is_folder(location.name):
        return str(full_path(location))
    return posixpath.normpath(f"{volumes_directory}/{location.name}/_data/{location.path}")
