"""The anonymous volumes of one task that runs without Docker. See `Controller` for the contract of each operation."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.lifecycle import is_anonymous, kept_volume, make_way
from stackd.agent.executor.process.containers import TaskContainer
from stackd.agent.executor.process.host import ProcessHost
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.spec.stack import Mount


class TaskVolumes:
    """An unkept volume is a folder of the task's container. `mounts` include those of the image."""

    def __init__(self, host: ProcessHost, context: TaskContext, mounts: Sequence[Mount]) -> None:
        self._host = host
        self._context = context
        folder = TaskContainer(host.directory(context.id)).part("volumes")
        self._folders = {mount.target: folder / str(number) for number, mount in enumerate(mounts) if is_anonymous(mount)}

    def kept_targets(self) -> tuple[str, ...]:
        task = self._context.assignment
        targets = (target for target, folder in self._folders.items() if not folder.exists())
        names = {target: kept_volume_name(task.service_id, task.service, task.slot, target) for target in targets}
        return tuple(target for target, name in names.items() if (self._host.volumes / name).exists())

    def unkept(self) -> dict[str, Path]:
        if self._context.assignment.is_canary:
            return {}
        return {target: folder for target, folder in self._folders.items() if folder.exists()}

    def lacks_kept(self) -> bool:
        return any(kept_volume(self._context, target, self._host.volumes) for target in self.unkept())

    def follow_replica(self) -> None:
        """Prepare a container that was taken over for the volumes that its replica has begun to keep since its last start."""
        for target, folder in self.unkept().items():
            name = kept_volume(self._context, target, self._host.volumes)
            if name and (self._host.volumes / name).exists():
                folder.rename(folder.with_name(f"{folder.name}-{secrets.token_hex(4)}"))  # it lasts as long as the container
            elif name:
                self.keep(target, name)

    def keep(self, target: str, name: str) -> None:
        """Move the folder among the named volumes. The task's mount follows it."""
        volumes = self._host.volumes
        if (volumes / name / "_data").exists() and any((volumes / name / "_data").iterdir()):
            successor = volumes / f".{name}"
            successor.mkdir(mode=0o755, exist_ok=True)
            make_way(volumes, name, f"{name}-{secrets.token_hex(4)}", successor)
            successor.rename(volumes / name)
        destination = self._host.volume_folder(name, make=True)
        assert destination is not None
        self._folders[target].rename(destination)
