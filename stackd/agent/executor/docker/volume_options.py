"""Finds the volumes whose options Docker has ignored, because they already existed."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.spec.stack import Mount, MountType


async def mismatched_volumes(engine: DockerEngine, mounts: Iterable[Mount]) -> tuple[str, ...]:
    """Return the names of the volumes that have other options than `mounts` ask for. A mount without options takes any volume,
    as an external one does.
    """
    found = []
    for name, options in {one.source: one.driver_options for one in mounts if one.type is MountType.VOLUME}.items():
        if name and options:
            with translate_errors("agent.docker.volume"):
                volume = await asyncio.wrap_future(engine.volume(name, make=False))
            if volume is None or (volume["Driver"] != "local" and not volume.get("Options")):
                continue  # Docker doesn't know the options of a plugin's volume that another node has created
            if (volume.get("Options") or {}) != dict(options):
                found.append(name)
    return tuple(found)
