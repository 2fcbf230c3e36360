"""Finds the volumes whose changed `driver` or `driver_opts` would have no effect. No I/O.

Docker reuses an existing volume by its name, so the tasks would stay on the earlier storage. Options may hold passwords, and no
message quotes them.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.records import Pairs
from stackd.engine.state.model import Task
from stackd.engine.state.view import View
from stackd.manager.deploy.present_versions import PresentVersions
from stackd.manager.views.hazards.definitions import Definition
from stackd.spec.hazards import Hazard
from stackd.spec.stack import Mount
from stackd.spec.syntax.mounts import LOCAL_DRIVER
from stackd.spec.volumes.mount_kinds import LASTING_VOLUMES, mount_kind

_Options = tuple[str, Pairs]

_NO_OPTIONS: _Options = (LOCAL_DRIVER, ())


def changed_option_hazards(view: View, definition: Definition) -> Iterator[Hazard]:
    """Yield a hazard for each volume that a node has, and to which a new version of its stack gives other options."""
    wanted = {mount.source: (name, mount) for name, mount in _volumes(definition) if _options(mount) != _NO_OPTIONS}
    if not wanted:
        return  # a mount without options takes the volume as it is, as an external one does
    versions = PresentVersions(view, definition.stack).definitions()
    present = {(mount.source, _options(mount)) for version in versions for _, mount in _volumes(version)}
    for volume, (service, mount) in wanted.items():
        if (volume, _options(mount)) not in present and _has_other_options(view, definition.stack, mount):
            yield _hazard(service, mount)


def _volumes(definition: Definition) -> Iterator[tuple[str, Mount]]:
    for service in definition.services:
        for mount in service.task.container.mounts:
            if mount_kind(mount) in LASTING_VOLUMES:
                yield service.name, mount


def _options(mount: Mount) -> _Options:
    return mount.driver or LOCAL_DRIVER, mount.driver_options


def _has_other_options(view: View, stack: str, wanted: Mount) -> bool:
    """Return True if the stack's tasks show that a node has the volume, and that its options aren't the wanted ones.

    They don't if a task has had the wanted options, or has found others than its own: the change may restore the real ones.
    """
    tasks = (task for service in view.services_of_stack(stack) for task in view.each_task_of_service(service.id))
    uses = [(task, mount) for task in tasks if task.node_id and (mount := _mount_of(view, task, wanted.source))]
    if any(wanted.source in view.status_of(task.id).mismatched_volumes for task, _ in uses):
        return False
    return bool(uses) and all(_options(mount) != _options(wanted) for _, mount in uses)


def _mount_of(view: View, task: Task, volume: str) -> Mount | None:
    row = view.specs.get(task.spec)
    mounts = row.spec.container.mounts if row is not None else ()
    return next((mount for mount in mounts if mount.source == volume), None)


def _hazard(service: str, mount: Mount) -> Hazard:
    volume = mount.source
    return Hazard(
        code="volume.changed_options",
        subject=volume,
        message=f"the driver or driver_opts of volume {volume} have changed, but nodes that have it would keep the old ones",
        choices=(
            f"to use the new ones, give the volume a new name, such as `name: {volume}-2`",
            "restore the old ones",
        ),
        key=f"services.{service}.volumes.{mount.target}",
    )
