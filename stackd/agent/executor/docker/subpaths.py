"""Mounts a directory inside a volume from git, on a Docker Engine that has no subpaths (design/volumes).

Docker would follow a link that a task has put in the directory's place. So the daemon opens the directory without following
any, mounts that descriptor where no task can write, and gives Docker this path. Newer engines do the same themselves.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import threading
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.executor.docker.engine.container_config import SUBPATH_API
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.volumes import DockerVolumes
from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.rootfs.mountinfo import mounts
from stackd.agent.git_folders.tree import Tree
from stackd.base.errors import TaskFault
from stackd.spec.stack import Mount, MountType, TaskSpec

_DIRECTORY = Path("/run/stackd-subpaths")
"""It gets a tmpfs of its own. An engine that doesn't see the daemon's mounts then finds no path, instead of an empty one."""

_MARK = "stackd-subpaths"
"""A file beside a volume's data. The containers that have such a mount still need it after an upgrade of the engine."""

_mounting = threading.Lock()


async def with_bound_subpaths(spec: TaskSpec, engine: DockerEngine) -> TaskSpec:
    """Return the spec with bind mounts in place of such subpaths. Call it before each start, too. Raises TaskFault."""
    if not any(map(_is_inner_folder, spec.container.mounts)):
        return spec
    bound = [await _bound(mount, engine) if _is_inner_folder(mount) else mount for mount in spec.container.mounts]
    return replace(spec, container=replace(spec.container, mounts=tuple(bound)))


def _is_inner_folder(mount: Mount) -> bool:
    return bool(mount.seeded_from and mount.subpath)


async def _bound(mount: Mount, engine: DockerEngine) -> Mount:
    folder = await DockerVolumes(engine).volume_folder(mount.source, make=True)
    assert folder is not None
    mark = folder.with_name(_MARK)
    is_mirrored = os.statvfs(folder.parent).f_flag & os.ST_RDONLY  # it takes no mark, so it always counts as marked
    if engine.api >= SUBPATH_API and not is_mirrored and not mark.exists():
        return mount
    try:
        if not is_mirrored:
            mark.touch()
        source = await asyncio.to_thread(bind_subpath, folder, mount.subpath, _DIRECTORY)
    except OSError as error:
        raise TaskFault("agent.files", f"cannot mount {mount.seeded_from}/{mount.subpath} for Docker: {error}") from error
    return Mount(type=MountType.BIND, source=str(source), target=mount.target, read_only=mount.read_only)


def bind_subpath(folder: Path, subpath: str, directory: Path) -> Path:
    """Mount a volume's subdirectory in `directory`, unless it is there already, and return its path. Raises OSError."""
    target = directory / hashlib.sha256(os.fsencode(folder / subpath)).hexdigest()[:32]
    with _mounting, Tree(folder).opened(subpath) as source:
        mounted = {mount.path for mount in mounts()}
        if str(directory) not in mounted:
            directory.mkdir(mode=0o700, exist_ok=True)
            kernel.mount("tmpfs", str(directory), "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV, "mode=700")
        if str(target) in mounted:
            if os.path.samestat(target.stat(), os.fstat(source)):
                return target
            kernel.unmount(str(target))  # a restore or a task has replaced the directory
        target.mkdir(exist_ok=True)
        kernel.mount(f"/proc/self/fd/{source}", str(target), None, kernel.MS_BIND)
    return target
