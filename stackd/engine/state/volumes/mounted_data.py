"""The volume or host directory behind a mount, by which environments are compared."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from typing import NamedTuple

from stackd.engine.state.host_policy import is_within
from stackd.engine.state.sources.ownership import expand_volume_name
from stackd.spec.stack import Mount, MountType
from stackd.spec.volumes.mount_kinds import HOST_PATHS, is_socket_name, mount_kind


class MountedData(NamedTuple):
    """The data behind a mount: a volume or a directory of the host."""

    is_volume: bool
    name: str
    is_written: bool

    @property
    def group(self) -> str:
        """Return the key that groups mounts which may overlap: the name for a volume, and "/" for every host directory."""
        return self.name if self.is_volume else "/"


def data_of(mount: Mount, service: str) -> Iterator[MountedData]:
    """Yield the volume or host directory that a mount gives access to. A volume with the option `device` is a directory of the
    host or of a file server.
    """
    if mount.type in (MountType.VOLUME, MountType.CLUSTER) and mount.source and ".Task.ID" not in mount.source:
        yield MountedData(True, expand_volume_name(mount.source, service), not mount.read_only)
    options = dict(mount.driver_options)
    path = mount.source if mount_kind(mount) in HOST_PATHS else options.get("device", "")
    if "/" in path and not is_socket_name(path) and not is_within(path, "/dev"):
        server = next((one for one in options.get("o", "").split(",") if one.startswith("addr=")), "")
        yield MountedData(False, server.removeprefix("addr=") + posixpath.normpath(path), not mount.read_only)
