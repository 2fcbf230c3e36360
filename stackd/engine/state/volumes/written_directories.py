"""Names the directories that a task writes to, so that two writers on one of them can be found (design/068)."""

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
    """A volume, a `subpath` of one, or a host folder. `node_id` is "" if all nodes have the same one."""

    name: str
    subpath: str
    node_id: NodeId

    def __str__(self) -> str:
        kind = "host folder" if is_folder(self.name) else "volume"
        return f"{kind} {posixpath.join(self.name, self.subpath).rstrip('/')}"


def written_directories(service: Service, spec: TaskSpec, node_id: NodeId) -> Iterator[tuple[Directory, Mount]]:
    """Yield what a task on a node writes to, unless a template gives each replica its own. A bind mount may be a mere file."""
    for path, mount in writable_folders(spec).items():
        if ".Task" not in path:
            yield Directory(expand_volume_name(path, service.name, service.id), "", node_id), mount
    for mount in spec.container.mounts:
        if writes_to(mount, LASTING_VOLUMES) and ".Task" not in mount.source:
            options = dict(mount.driver_options)
            is_everywhere = options.get("type") in _FILE_SERVERS and "{{" not in options.get("device", "")
            name = expand_volume_name(mount.source, service.name, service.id)
            yield Directory(name, mount.subpath, NodeId("") if is_everywhere else node_id), mount
