"""Selects which API a task reaches through a mounted `/var/run/docker.sock`: stackd's Docker-compatible API, or the Docker
Engine itself.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable

from stackd.spec.stack import Mount, MountType
from stackd.spec.stack.task import DOCKER_SOCKETS

CLUSTER, ENGINE = DOCKER_SOCKETS

SOCKET_LABEL = "stackd.docker_socket"
"""Service label equivalent to `x-stackd.docker_socket`, for Docker clients, which drop `x-stackd`."""

USUAL_PATHS = ("/var/run/docker.sock", "/run/docker.sock")


def is_usual_socket(mount: Mount) -> bool:
    """Return True if a mount's source is the usual path of Docker's socket."""
    return (
        mount.type is MountType.BIND and not mount.content and posixpath.normpath("/" + mount.source.lstrip("/")) in USUAL_PATHS
    )


def mounts_usual_socket(mounts: Iterable[Mount]) -> bool:
    return any(map(is_usual_socket, mounts))
