"""Names the volume or host directory behind a mount.

`admit.policy.environments` and `gitops.conflicts.environment_claims` compare these names, to keep two environments, such as
staging and production, from sharing data.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from typing import NamedTuple

from stackd.engine.state.host_policy import is_within
from stackd.engine.state.sources.ownership import expand_volume_name
from stackd.spec.stack import Mount, MountType
from stackd.spec.volumes.mount_kinds import HOST_PATHS, is_socket_name, mount_kind


class MountedData(NamedTuple):
    """The data behind a mount: a named volume, or a directory on the host or on a file server.

    `name` is the volume's name if `is_volume`, and otherwise the directory's path. `is_written` means that the mount isn't
    read-only.
    """

    is_volume: bool
    name: str
    is_written: bool

    @property
    def group(self) -> str:
        """Return the key that groups mounts which may overlap: the name for a volume, and "/" for every host directory."""
        return self.name if self.is_volume else "/"


def data_of(mount: Mount, service: str) -> Iterator[MountedData]:
    """Yield the volume, the directory, or both, that a mount gives access to.

    A named volume with `device: /srv/db` yields both its name and `/srv/db`, because another mount can reach the data in either
    way. A directory on a file server begins with the server's address.
    """
    is_written = not mount.read_only
    is_named_volume = mount.type in (MountType.VOLUME, MountType.CLUSTER) and bool(mount.source)
    if is_named_volume and ".Task.ID" not in mount.source:  # a volume that is named after one task can't be shared
        yield MountedData(is_volume=True, name=expand_volume_name(mount.source, service), is_written=is_written)
    options = dict(mount.driver_options)
    path = options.get("device", "")
    if mount_kind(mount) in HOST_PATHS:
        path = mount.source
    if _is_data_path(path):
        server = _server_address(options.get("o", ""))
        yield MountedData(is_volume=False, name=server + posixpath.normpath(path), is_written=is_written)


def _is_data_path(path: str) -> bool:
    """Return False for a socket, a device file, and a `device` option that is no path, such as "tmpfs"."""
    if "/" not in path:
        return False
    return not is_socket_name(path) and not is_within(path, "/dev")


def _server_address(mount_options: str) -> str:
    """Return the file server in mount options such as "addr=10.0.0.5,rw", or an empty string."""
    for option in mount_options.split(","):
        if option.startswith("addr="):
            return option.removeprefix("addr=")
    return ""
