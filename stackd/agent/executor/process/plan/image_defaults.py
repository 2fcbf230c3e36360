"""Merging of a service's container spec with its image's configuration, following Docker's rules."""

from __future__ import annotations

import posixpath

import msgspec

from stackd.images.model import ImageSettings
from stackd.spec.stack import ContainerSpec, Healthcheck, Mount, MountType


def with_image_defaults(container: ContainerSpec, image: ImageSettings) -> ContainerSpec:
    """Return the container spec with unset fields filled in from the image."""
    entrypoint, command = container.entrypoint, container.command
    if entrypoint is None:
        entrypoint = image.entrypoint
        command = image.command if command is None else command  # a custom entrypoint discards the image's CMD
    return msgspec.structs.replace(
        container,
        entrypoint=() if entrypoint == ("",) else entrypoint,
        command=command,
        env=(*image.env, *container.env),
        working_dir=container.working_dir or image.working_dir,
        user=container.user or image.user,
        healthcheck=_healthcheck(container.healthcheck, image.healthcheck),
        stop_signal=container.stop_signal or image.stop_signal,
        mounts=(*container.mounts, *_volumes(container, image)),
    )


def _healthcheck(own: Healthcheck | None, image: Healthcheck | None) -> Healthcheck | None:
    """Merge the health checks of the service and the image field by field. The service takes precedence."""
    if own is None or image is None:
        return own or image
    return Healthcheck(
        test=own.test or image.test,
        interval_ns=own.interval_ns or image.interval_ns,
        timeout_ns=own.timeout_ns or image.timeout_ns,
        retries=own.retries or image.retries,
        start_period_ns=own.start_period_ns or image.start_period_ns,
        start_interval_ns=own.start_interval_ns or image.start_interval_ns,
    )


def _volumes(container: ContainerSpec, image: ImageSettings) -> tuple[Mount, ...]:
    """Return anonymous volumes for the image's VOLUME paths at which the service mounts nothing."""
    taken = {posixpath.normpath(mount.target) for mount in container.mounts}
    targets = dict.fromkeys(posixpath.normpath(path) for path in image.volumes if path.startswith("/"))
    return tuple(Mount(type=MountType.VOLUME, target=target) for target in targets if target not in taken)
