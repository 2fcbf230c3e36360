"""Decides which mounts two versions of a service may use, at once or in either order (design/volumes). Pure."""

from __future__ import annotations

import posixpath

from msgspec.structs import replace

from stackd.spec.deploy import settings_of
from stackd.spec.document import ServiceDocument
from stackd.spec.stack import ContainerSpec, Mount, MountType, ServiceSettings
from stackd.spec.stack.service import LogsAndCaches
from stackd.spec.volumes.mount_targets import LOG_AND_CACHE_TARGETS, holds_database


def is_shareable(settings: ServiceSettings, container: ContainerSpec, target: str) -> bool:
    """Return True if a service's settings say that two of its versions can share the mount at `target`."""
    target = posixpath.normpath(target)
    if target in settings.shared_mounts:
        return True
    if settings.logs_and_caches is not LogsAndCaches.SHARED:
        return False
    return target in LOG_AND_CACHE_TARGETS and not holds_database(container, target)


def without_shareable_mounts(service: ServiceDocument) -> ServiceDocument:
    """Return a file's service with only the mounts that two of its versions can't share."""
    settings = settings_of(service)
    container = outline_container(service)
    mounts = (mount for mount in service.volumes if not is_shareable(settings, container, mount.value.target))
    return replace(service, volumes=tuple(mounts))


def outline_container(service: ServiceDocument) -> ContainerSpec:
    """Return as much of a service's container as is needed to recognize the files of a database."""
    return ContainerSpec(
        image=service.image,
        entrypoint=service.entrypoint,
        command=service.command,
        env=tuple(f"{name}={value}" for name, value in service.environment.items() if value is not None),
        mounts=tuple(Mount(type=MountType.VOLUME, target=posixpath.normpath(mount.value.target)) for mount in service.volumes),
    )
