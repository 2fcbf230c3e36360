"""Queries about the volumes that replace writable directories from git (`spec.resolve.git_mounts`). Pure."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import PurePosixPath

from stackd.spec.stack import Mount, TaskSpec


def git_volumes(spec: TaskSpec) -> dict[str, Mount]:
    """Return one mount of each such volume, by the volume's name. All its mounts have the same files."""
    return {mount.source: mount for mount in spec.container.mounts if mount.seeded_from}


def container_paths(spec: TaskSpec, volume: str, path: str) -> Iterator[PurePosixPath]:
    """Yield the paths at which a task sees a file of a volume."""
    file = PurePosixPath(path)
    for mount in spec.container.mounts:
        if mount.seeded_from and mount.source == volume and file.is_relative_to(mount.subpath):
            yield mount.target / file.relative_to(mount.subpath)


def prefers_git(spec: TaskSpec, volume: str, path: str) -> bool:
    """Return True if `x-stackd.volumes.prefer_git` lists a file of a volume, or one of its directories."""
    return any(seen.is_relative_to(listed) for seen in container_paths(spec, volume, path) for listed in spec.prefer_git)
