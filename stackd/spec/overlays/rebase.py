"""Rewrites the relative paths of an included or extended file to be relative to the project directory."""

from __future__ import annotations

import posixpath

from msgspec.structs import replace

from stackd.spec.document import BuildDocument, FileObjectDocument, Located, MountDocument, ServiceDocument, StackDocument
from stackd.spec.stack import MountType
from stackd.spec.syntax.mounts import is_windows_path


def rebased_service(service: ServiceDocument, folder: str) -> ServiceDocument:
    """Prefix the relative bind mount, env file and build paths of a service from an included or extended file with that file's
    directory, `folder`, so that they are relative to the Compose project directory.
    """
    if not folder:
        return service
    volumes = tuple(Located(mount.path, _mount(mount.value, folder), mount.node) for mount in service.volumes)
    env_file = tuple(replace(file, path=posixpath.join(folder, file.path)) for file in service.env_file)
    return replace(service, volumes=volumes, env_file=env_file, build=_build(service.build, folder))


def rebased_stack(stack: StackDocument, folder: str) -> StackDocument:
    """Prefix the `file` paths of an included stack's configs and secrets with its directory, `folder`, so that they are
    relative to the Compose project directory. Paths in services are not changed.
    """
    if not folder:
        return stack
    return replace(
        stack,
        configs={name: _file_object(config, folder) for name, config in stack.configs.items()},
        secrets={name: _file_object(secret, folder) for name, secret in stack.secrets.items()},
    )


def _mount(mount: MountDocument, folder: str) -> MountDocument:
    if mount.type != MountType.BIND or not mount.source or is_fixed(mount.source):
        return mount
    return replace(mount, source=posixpath.join(folder, mount.source))


def _build(build: BuildDocument, folder: str) -> BuildDocument:
    if build == BuildDocument() or is_fixed(build.context) or ":" in build.context:  # a colon marks a URL
        return build
    return replace(build, context=posixpath.join(folder, build.context))


def _file_object(item: FileObjectDocument, folder: str) -> FileObjectDocument:
    return replace(item, file=posixpath.join(folder, item.file)) if item.file else item


def is_fixed(path: str) -> bool:
    """Return True if a bind mount's source does not depend on the stack file's directory."""
    return path.startswith(("/", "~", "\\")) or is_windows_path(path) or "{{" in path[:2]
