"""Opens a source's directory on this host, in the same way for this manager's own polls and for another leader's."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from stackd.agent.executor.monitor.rootfs.mountinfo import mounts
from stackd.engine.state.model import Source
from stackd.gitops.sources.disks import Disks
from stackd.manager.sources.watching.replaced_files import InodeRecord
from stackd.security.keys import RootKey

if TYPE_CHECKING:
    from stackd.gitops.sources.watched_directory import WatchedDirectory


class LocalDirectories:
    """The directories on this host. `records` has a folder for each source."""

    def __init__(self, data_dir: Path, records: Path, key: RootKey) -> None:
        self.label_key = key.secret_digest(b"labels of directory sources").encode()
        self._data_dir = data_dir
        self._records = records

    def watch(self, source: Source) -> WatchedDirectory:
        from stackd.gitops.sources.watched_directory import WatchedDirectory  # lazy: git sources don't need watchdog

        root = Path(source.location)
        return WatchedDirectory(
            root,
            environment=os.environ,
            key=self.label_key,
            disks=Disks(root, self._records / source.name / "mount-points.json", mount_points),
            exclude=(self._data_dir,),
        )

    def inodes(self, source: Source) -> InodeRecord:
        return InodeRecord(self._records / source.name / "mounted-files.json")


def mount_points() -> set[str]:
    """Return the paths at which something is mounted. An automounter's placeholder stays when its disk is away."""
    return {mount.path for mount in mounts() if mount.kind != "autofs"}
