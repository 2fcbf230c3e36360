"""Creates the mount points that a task needs inside a read-only directory from git, where no runtime can create them."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path, PurePosixPath

from stackd.agent.git_folders.tree import Tree
from stackd.spec.stack import ContainerSpec, Mount, MountType


def inner_mounts(container: ContainerSpec, outer: Mount, image_volumes: Iterable[str] = ()) -> dict[str, Mount | None]:
    """Return what is mounted directly inside `outer`, by relative path. None stands for a config or a secret."""
    targets: dict[str, Mount | None] = {path: Mount(type=MountType.VOLUME, target=path) for path in image_volumes}
    targets |= {mount.target: mount for mount in container.mounts}
    targets |= {file.target: None for file in (*container.configs, *container.secrets) if not file.variable}
    paths = {PurePosixPath(posixpath.normpath(f"/{target.lstrip('/')}")): mount for target, mount in targets.items()}
    top = PurePosixPath(posixpath.normpath(outer.target))
    inner = {}
    for path, mount in paths.items():
        if next((parent for parent in path.parents if parent in paths), None) == top:
            inner[str(path.relative_to(top))] = mount
    return inner


def make_mount_points(directory: Path, mounts: Mapping[str, Mount | None]) -> None:
    """Create what is missing of the `inner_mounts`, whose sources must be paths of this node. Raises OSError."""
    tree = Tree(directory)
    for path, mount in mounts.items():
        with suppress(NotADirectoryError):  # a link from git, which the runtime resolves in the container
            if mount is None or _is_file(mount):
                tree.make_file(path)
            else:
                tree.make_directory(path)


def _is_file(mount: Mount) -> bool:
    return mount.type is MountType.BIND and os.path.exists(mount.source) and not os.path.isdir(mount.source)
