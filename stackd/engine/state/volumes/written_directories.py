"""Names the directories that a task writes to, so that two tasks on the same directory can be found (design/volumes).

`schedule.writer_gate` keeps a new replica from becoming the second writer of a database's directory, and
`manager.views.volumes.shared_writers` reports the writers that already share a directory.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator
from typing import NamedTuple

from stackd.base.ids import NodeId
from stackd.engine.state.model import Service
from stackd.engine.state.sources.ownership import expand_volume_name
from stackd.engine.state.volumes.persistent_volumes import is_folder, writable_folders
from stackd.spec.stack import Mount, TaskSpec
from stackd.spec.volumes.mount_kinds import LASTING_VOLUMES, writes_to

SHARING_HINT = "if they are meant to share it, set `x-stackd: {volumes: {shared: true}}`"

_FILE_SERVERS = ("nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs")


class Directory(NamedTuple):
    """A volume, a `subpath` of a volume, or a host folder. `node_id` is "" if all nodes reach the same directory."""

    name: str
    subpath: str
    node_id: NodeId

    def __str__(self) -> str:
        kind = "host folder" if is_folder(self.name) else "volume"
        return f"{kind} {posixpath.join(self.name, self.subpath).rstrip('/')}"


def written_directories(service: Service, spec: TaskSpec, node_id: NodeId) -> Iterator[tuple[Directory, Mount]]:
    """Yield each directory that a task on a node writes to, with its mount.

    Host folders come first, and then named volumes. A spec doesn't say whether a bind mount's source is a directory or a file,
    so a yielded host folder may really be a file.
    """
    for path, mount in writable_folders(spec).items():
        if not _is_per_replica(path):
            name = expand_volume_name(path, service.name, service.id)
            yield Directory(name, "", node_id), mount
    for mount in spec.container.mounts:
        # Only writable named volumes count here, whether local or remote. No other replica mounts an anonymous volume, or a
        # volume that is named after one task.
        if not writes_to(mount, LASTING_VOLUMES):
            continue
        if _is_per_replica(mount.source):
            continue
        name = expand_volume_name(mount.source, service.name, service.id)
        if _is_same_on_all_nodes(mount):
            yield Directory(name, mount.subpath, NodeId("")), mount
        else:
            yield Directory(name, mount.subpath, node_id), mount


def _is_per_replica(name: str) -> bool:
    """Return True if a template such as `{{.Task.Slot}}` gives each replica its own directory."""
    return ".Task" in name


def _is_same_on_all_nodes(mount: Mount) -> bool:
    """Return True if a volume is on a file server, at a path that no template varies."""
    return is_on_file_server(mount) and "{{" not in dict(mount.driver_options).get("device", "")


def is_on_file_server(mount: Mount) -> bool:
    return dict(mount.driver_options).get("type") in _FILE_SERVERS
