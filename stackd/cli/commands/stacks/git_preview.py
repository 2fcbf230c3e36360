"""Stacks as a source will have them once they are committed: what they mount read-only of the repository is fetched by nodes,
and is no folder of this machine."""

from __future__ import annotations

import hashlib
import os
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from stackd.cli.core.invocation import Daemon
from stackd.cli.stack_files import StackFile
from stackd.spec.files import Packed, PackedFile
from stackd.spec.resolve.links import brought
from stackd.spec.stack import Mount, MountType, ServiceSpec, StackSpec


def as_committed(files: Sequence[StackFile], daemon: Daemon) -> tuple[StackSpec, ...]:
    """The stacks of `files`; those that a repository owns mount what lies beside them as nodes will. Raises StackdError for
    what can't be brought there."""
    mounting = {file.spec.name for file in files if _mounts_beside(file)}
    if not mounting:
        return tuple(file.spec for file in files)
    owned = {name for source in daemon.call(SOURCES, Empty()).items if source.kind == "git" for name in source.stacks}
    return tuple(_committed(file) if file.spec.name in mounting & owned else file.spec for file in files)


def _mounts_beside(file: StackFile) -> bool:
    top = _top_of(_folder(file))
    return any(_is_beside(mount, top) for service in file.spec.services for mount in service.task.container.mounts)


def _folder(file: StackFile) -> Path:
    return Path(file.path).resolve().parent


def _top_of(folder: Path) -> Path:
    """The repository that a folder is in; the folder itself if it is in none."""
    return next((place for place in (folder, *folder.parents) if (place / ".git").exists()), folder)


def _is_beside(mount: Mount, top: Path) -> bool:
    return mount.type is MountType.BIND and mount.read_only and Path(mount.source).is_relative_to(top)


def _committed(file: StackFile) -> StackSpec:
    from stackd.gitops.worktree import worktree  # a tenth of a second, which few plans need

    folder = _folder(file)
    top = _top_of(folder)
    packer = worktree(top, _Named()).files(os.path.relpath(folder, top)).packer
    assert packer is not None

    def mount_of(mount: Mount) -> Mount:
        if not _is_beside(mount, top):
            return mount
        path = os.path.relpath(mount.source, folder)
        return brought(mount, path, packer.pack(path))

    def service_of(service: ServiceSpec) -> ServiceSpec:
        mounts = tuple(map(mount_of, service.task.container.mounts))
        container = replace(service.task.container, mounts=mounts)
        return replace(service, task=replace(service.task, container=container))

    return replace(file.spec, services=tuple(map(service_of, file.spec.services)))


class _Named:
    """Says what contents would be called, and keeps none. Implements `gitops.mounted.Shelf`."""

    def has(self, digest: str) -> bool:
        return True

    def put(self, files: Iterator[PackedFile]) -> Packed:
        from stackd.content.archive import pack

        with tempfile.TemporaryFile() as archive:
            pack(files, archive)
            size = archive.tell()
            archive.seek(0)
            return Packed(hashlib.file_digest(archive, "sha256").hexdigest(), size)
