"""Finds the folders of a project that its services expect Compose to create (design/volumes). Pure.

Swarm would reject their tasks, so no dialect is needed. The result is a note in the settings, and changes no task spec.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from pathlib import PurePosixPath

from msgspec.structs import replace

from stackd.spec.document import MountDocument, ServiceDocument, StackDocument
from stackd.spec.load_context import LoadContext
from stackd.spec.nodes import Scalar
from stackd.spec.resolve.git_mounts import is_file_name
from stackd.spec.stack import MountType, ServiceSpec, StackSpec
from stackd.spec.volumes.host_paths import is_relative


def with_new_folders(spec: StackSpec, document: StackDocument, around: LoadContext) -> StackSpec:
    """Note the missing folders that a service writes to. Those that only read them may start first, and create them too."""
    if around.dialect or around.is_from_git:
        return spec
    missing = {name: list(_missing_folders(service, around)) for name, service in document.services.items()}
    written = {path for mounts in missing.values() for path, mount in mounts if not mount.read_only}

    def is_written(path: PurePosixPath) -> bool:
        return any(path.is_relative_to(other) or other.is_relative_to(path) for other in written)

    def with_note(service: ServiceSpec) -> ServiceSpec:
        folders = sorted({str(path) for path, _ in missing[service.name] if is_written(path)})
        return replace(service, settings=replace(service.settings, new_folders=tuple(folders)))

    return replace(spec, services=tuple(map(with_note, spec.services))) if written else spec


def _missing_folders(service: ServiceDocument, around: LoadContext) -> Iterator[tuple[PurePosixPath, MountDocument]]:
    """Yield the mounts of missing paths of the project. As in Compose, the long syntax creates nothing."""
    project = around.files.directory
    if project is None or around.is_missing is None:
        return
    for item in service.volumes:
        mount = item.value
        if mount.type != MountType.BIND or not isinstance(item.node, Scalar):
            continue
        if not (is_relative(mount.source) or mount.source.startswith(f"{project}/")):
            continue
        path = posixpath.normpath(posixpath.join(project, mount.source))
        is_plain = "{{" not in path and ":" not in path + mount.target
        if is_plain and not is_file_name(path) and around.is_missing(path):
            yield PurePosixPath(path), mount
