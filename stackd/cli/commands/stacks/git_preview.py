"""Previews local stack files as they would be deployed from git, for `stackd plan`.

In a stack deployed from git, read-only bind mounts of repository files are downloaded by each node, rather than read from its
host.
"""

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
from stackd.spec.resolve.references import with_packed_content
from stackd.spec.stack import Mount, MountType, ServiceSpec, StackSpec


def as_committed(files: Sequence[StackFile], daemon: Daemon) -> tuple[StackSpec, ...]:
    """Return the specs that the local stack files would have once committed, so that `stackd plan` compares like with like. In
    stacks that the cluster deploys from git, read-only bind mounts of repository files become references to archives that nodes
    download.

    Raises StackdError if mounted files can't be distributed to nodes.
    """
    mounting = {file.spec.name for file in files if _mounts_repository_files(file)}
    if not mounting:
        return tuple(file.spec for file in files)
    owned = {name for source in daemon.call(SOURCES, Empty()).items if source.kind == "git" for name in source.stacks}
    return tuple(_committed(file) if file.spec.name in mounting & owned else file.spec for file in files)


def _mounts_repository_files(file: StackFile) -> bool:
    root = _repository_root(_folder(file))
    return any(_is_repository_mount(mount, root) for service in file.spec.services for mount in service.task.container.mounts)


def _folder(file: StackFile) -> Path:
    return Path(file.path).resolve().parent


def _repository_root(folder: Path) -> Path:
    """Return the root of the git repository that contains `folder`, or `folder` itself if there is none."""
    return next((candidate for candidate in (folder, *folder.parents) if (candidate / ".git").exists()), folder)


def _is_repository_mount(mount: Mount, root: Path) -> bool:
    return mount.type is MountType.BIND and mount.read_only and Path(mount.source).is_relative_to(root)


def _committed(file: StackFile) -> StackSpec:
    from stackd.gitops.worktree import worktree  # lazy import: takes 0.1 s, and few plans need it

    folder = _folder(file)
    root = _repository_root(folder)
    packer = worktree(root, _DigestOnlyStore()).files(os.path.relpath(folder, root)).packer
    assert packer is not None

    def mount_of(mount: Mount) -> Mount:
        if not _is_repository_mount(mount, root):
            return mount
        path = os.path.relpath(mount.source, folder)
        return with_packed_content(mount, path, packer.pack(path))

    def service_of(service: ServiceSpec) -> ServiceSpec:
        mounts = tuple(map(mount_of, service.task.container.mounts))
        container = replace(service.task.container, mounts=mounts)
        return replace(service, task=replace(service.task, container=container))

    return replace(file.spec, services=tuple(map(service_of, file.spec.services)))


class _DigestOnlyStore:
    """A stand-in for the cluster's store of archived bind mount files, for `stackd plan`. It computes each archive's digest and
    size, but stores nothing. Implements `gitops.mounted.Shelf`.
    """

    def has(self, digest: str) -> bool:
        return True

    def put(self, files: Iterator[PackedFile]) -> Packed:
        from stackd.content.archive import pack

        with tempfile.TemporaryFile() as archive:
            pack(files, archive)
            size = archive.tell()
            archive.seek(0)
            return Packed(hashlib.file_digest(archive, "sha256").hexdigest(), size)
