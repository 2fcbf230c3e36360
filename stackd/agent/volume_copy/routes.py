"""Decides which files of a container go to which mount of the next task. Pure."""

from __future__ import annotations

import posixpath
from collections.abc import Container, Sequence
from typing import NamedTuple

from stackd.engine.state.values.layers import DataFolder, is_in_any
from stackd.engine.state.volumes.outside_data import mount_for
from stackd.spec.stack import Mount, TaskSpec
from stackd.spec.volumes.mount_kinds import LASTING_VOLUMES, MountKind, writes_to
from stackd.spec.volumes.mount_targets import is_database_file

STORAGE = LASTING_VOLUMES | {MountKind.DATA_FOLDER}


class Route(NamedTuple):
    """The files below `origin` in the container, without the paths `left_out`, go to the directory `prefix` of a mount."""

    folder: DataFolder
    origin: str
    mount: Mount
    prefix: str
    left_out: tuple[str, ...]

    @property
    def takes_only_databases(self) -> bool:
        """Return True if the other files there belong to the program."""
        return self.folder.has_program and not self.folder.has_uploads

    def in_container(self, path: str) -> str:
        """Return the place in the old container of a path in the mount."""
        return posixpath.normpath(posixpath.join(self.origin, posixpath.relpath(f"/{path}", f"/{self.prefix}")))


def routes_of(folder: DataFolder, spec: TaskSpec, earlier_targets: Container[str], disposable: Sequence[str]) -> list[Route]:
    """Return the copies that give a folder's data to a task, or none if it has no place for the data."""
    mount = mount_for(folder, spec, earlier_targets)
    if mount is None:
        return []
    if not is_in_any(folder.path, [mount.target]):
        if is_database_file(mount.target):
            return []  # a single file, which the user provides
        return [Route(folder, folder.path, mount, "", tuple(disposable))]
    prefix = folder.path.removeprefix(mount.target.rstrip("/")).strip("/")
    inner = [other for other in spec.container.mounts if other is not mount and is_in_any(other.target, [folder.path])]
    places = [(folder.path, mount, prefix)]
    places += [
        (other.target, other, "") for other in inner if writes_to(other, STORAGE) and other.target not in earlier_targets
    ]
    routes = []
    for origin, place, inside in places:
        hidden = [other.target for other in inner if other is not place and is_in_any(other.target, [origin])]
        routes.append(Route(folder, origin, place, inside, (*disposable, *hidden)))
    return routes
