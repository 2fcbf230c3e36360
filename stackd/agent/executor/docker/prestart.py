"""Which containers the engine may start before their turn. Pure.

Most of what it takes to replace a task is the engine's start of a container. One that begins at our entrance (entrance.py) can
be started while its predecessor still runs, as nothing of the user's runs in it. That may be done only where nobody notices:
all that the start itself takes has to be the container's own.
"""

from __future__ import annotations

from collections.abc import Collection

from stackd.agent.executor.docker.engine.container_config import Body
from stackd.engine.allocate.networks import PREDEFINED
from stackd.spec.stack import Healthcheck, Mount, MountType, Port, TaskSpec


def may_wait(spec: TaskSpec, shared: Collection[Port]) -> bool:
    """Whether a container may wait inside, by what its engine is told of the task. Ports that aren't `shared` are taken by the
    engine at the start, and its own networks hear then who is there."""
    return (
        not _is_probed(spec.container.healthcheck)
        and all(port in shared for port in spec.ports)
        and all(one.network in PREDEFINED for one in spec.networks)
        and all(_is_own(mount) for mount in spec.container.mounts)
        and not spec.container.runtime
    )


def is_probed_by_image(image: Body) -> bool:
    """Whether an image brings a health check, which the engine runs from the start on."""
    test = (image.get("Healthcheck") or {}).get("Test") or ["NONE"]
    return bool(test[0] != "NONE")


def _is_probed(check: Healthcheck | None) -> bool:
    return check is not None and check.test[:1] != ("NONE",)


def _is_own(mount: Mount) -> bool:
    """Drivers of volumes may give one to a single container at a time, and what a path of the host means may change until the
    container's turn."""
    return mount.type is MountType.TMPFS or (mount.type is MountType.VOLUME and not (mount.driver or mount.driver_options))
