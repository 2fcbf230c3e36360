"""The names that stackd has given to anonymous volumes of Docker, which can't rename a volume (design/volumes).

    volumes/shop_db.1.3f9a1c07be55 -> 6b1f...    a link beside the volumes, which Docker ignores

`DockerEngine` translates names in both directions, so the rest of stackd sees an ordinary named volume.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from stackd.agent.executor.docker.engine.container_config import Body


class VolumeAliases:
    """The aliases in one engine's directory of volumes, which is None if this daemon can't write there."""

    def __init__(self, data_root: str) -> None:
        directory = Path(data_root, "volumes")
        self.directory = directory if data_root and os.access(directory, os.R_OK | os.W_OK) else None

    def resolve(self, name: str) -> str:
        """Return Docker's name of a volume."""
        is_path = "/" in name  # a plugin's name for a volume, which must not lead to a link inside another volume
        if self.directory is None or is_path or not (self.directory / name).is_symlink():
            return name
        volume = os.readlink(self.directory / name)
        return name if "/" in volume else volume  # an admin may have moved a volume to another disk

    def by_volume(self) -> dict[str, str]:
        """Return each alias under Docker's name of its volume."""
        if self.directory is None:
            return {}
        with os.scandir(self.directory) as entries:
            links = [entry.name for entry in entries if entry.is_symlink()]
        return {volume: name for name in links if (volume := self.resolve(name)) != name}

    def with_aliases(self, volumes: Iterable[Body]) -> list[Body]:
        """Return the inspect data of volumes, each under its alias if it has one."""
        aliases = self.by_volume()
        return [{**volume, "Name": aliases.get(volume["Name"], volume["Name"])} for volume in volumes]

    def add(self, name: str, volume: str) -> None:
        """Give a volume a name, durably. Raises OSError."""
        assert self.directory is not None
        (self.directory / name).symlink_to(volume)
        descriptor = os.open(self.directory, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def remove(self, name: str) -> None:
        if self.directory is not None and self.resolve(name) != name:
            (self.directory / name).unlink()

    def remove_if_dangling(self, name: str) -> None:
        """Forget an alias whose volume a user has deleted, so that Docker can create a volume of that name."""
        if self.directory is not None and not (self.directory / name).exists():
            self.remove(name)

    def with_docker_names(self, body: Body) -> Body:
        """Return a request to create a container, with Docker's names for the volumes that it mounts."""
        host = body.get("HostConfig") or {}
        if not host.get("Mounts"):
            return body
        mounts = []
        for mount in host["Mounts"]:
            if mount["Type"] == "volume" and mount.get("Source"):
                self.remove_if_dangling(mount["Source"])
                mounts.append({**mount, "Source": self.resolve(mount["Source"])})
            else:
                mounts.append(mount)
        return {**body, "HostConfig": {**host, "Mounts": mounts}}


def anonymous_volumes(container: Body) -> list[str]:
    """Return the volumes that a container didn't ask for by name, given its inspect data."""
    config = container["HostConfig"]
    named = {mount.get("Source") for mount in config.get("Mounts") or ()}
    named.update(bind.split(":")[0] for bind in config.get("Binds") or ())
    return [mount["Name"] for mount in container["Mounts"] if mount["Type"] == "volume" and mount["Name"] not in named]
