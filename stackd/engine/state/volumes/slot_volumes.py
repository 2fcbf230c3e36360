"""Finds the volumes of each replica. It expands `{{.Task.Slot}}` in names, so that those are ordinary volumes (design/070)."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from msgspec.structs import replace

from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Volume
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import is_folder, kept_volume_name, persistent_volumes
from stackd.spec.stack import TaskSpec
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind

if TYPE_CHECKING:  # workers import this module, and have no store
    from stackd.engine.state.draft import Draft

MEMBERS_LEVEL = 8
"""Cluster feature level from which members wait for each other."""

_FIELD = re.compile(r"\{\{\s*\.(Task\.Slot|Service\.Name)\s*\}\}")

_ANY_SLOT = 10**18
"""A placeholder that no name contains."""


def with_slot(template: str, service: str, slot: int) -> str:
    """Return the name that a template with the slot number has for one replica. Any other name is returned unchanged, and so is
    a template with fields that only the node can fill in.
    """
    if not slot or ".Task.Slot" not in template:
        return template
    name = _FIELD.sub(lambda field: str(slot) if field[1] == "Task.Slot" else service, template)
    return template if "{{" in name else name


def is_slot_of(name: str, template: str, service: str) -> bool:
    """Return True if `name` is what a slot template, or a plain name, stands for in some replica of a service."""
    parts = with_slot(template, service, _ANY_SLOT).split(str(_ANY_SLOT))
    return re.fullmatch(r"[1-9]\d*".join(map(re.escape, parts)), name) is not None


def replica_volumes(view: View, service: str, spec: TaskSpec, slot: int) -> tuple[str, ...]:
    """Return the names under which the cluster records the named volumes of one replica."""
    names = persistent_volumes(spec)
    return tuple(with_slot(name, service, slot) for name in names) if _expands(view, names) else names


def task_volumes(view: View, task: Task) -> tuple[str, ...]:
    service, row = view.services.get(task.service_id), view.specs.get(task.spec)
    return replica_volumes(view, service.name, row.spec, task.slot) if service is not None and row is not None else ()


def service_volumes(view: View, service: str, spec: TaskSpec, replicas: int) -> tuple[str, ...]:
    """Return the names of the volumes of all replicas. Scaling down under version 1.1 may have left gaps in their numbers."""
    if not _expands(view, names := persistent_volumes(spec)):
        return names
    tasks = view.each_task_of_service(row.id) if (row := view.service_named(service)) is not None else ()
    filled = sorted({task.slot for task in tasks if task.desired is not TaskState.REMOVE})
    slots = list(dict.fromkeys((*filled, *range(1, replicas + 1))))[:replicas] or [0]
    return tuple(dict.fromkeys(with_slot(name, service, slot) for slot in slots for name in names))


def kept_copies(view: View, service: Service, spec: TaskSpec, slot: int | None = None) -> list[Volume]:
    """Return the copies of the recorded anonymous volumes that one replica, or any, gets again with `spec`."""
    if not spec.lifecycle:
        return []
    covered = {mount.target for mount in spec.container.mounts if mount_kind(mount) is not MountKind.ANONYMOUS_VOLUME}
    return [copy for copy in own_anonymous_volumes(view, service, slot) if copy.target not in covered]


def own_anonymous_volumes(view: View, service: Service, slot: int | None = None) -> list[Volume]:
    """Return the copies of a service's kept anonymous volumes, without those of an earlier service of its name."""
    return [
        copy
        for copy in view.anonymous_volumes(service.name, slot)
        if copy.name == kept_volume_name(service.id, service.name, int(copy.name.split(".")[-2]), copy.target)
    ]


def _expands(view: View, names: tuple[str, ...]) -> bool:
    has_template = any(".Task.Slot" in name for name in names)
    return has_template and view.supports(MEMBERS_LEVEL)


def expand_recorded_templates(draft: Draft) -> None:
    """Split the records that earlier versions have kept under a slot template into one for each replica. No disk changes."""
    recorded = [one for one in draft.volumes.values() if _expands(draft, (one.name,)) and not is_folder(one.name)]
    for copy in recorded:
        holders = {one: with_slot(copy.name, one.service, one.slot) for one in copy.holders}
        # A stale record doesn't say whose old data its node has, so every replica must keep avoiding that node.
        users = copy.holders or [holder for other in recorded if other.name == copy.name for holder in other.holders]
        names = {with_slot(copy.name, one.service, one.slot) for one in users}
        if names <= {copy.name}:
            continue
        draft.delete(Volume, copy.key)
        for name in sorted(names):
            own = [holder for holder in holders if holders[holder] == name]
            blank = replace(copy, name=name, holders=(), backup=None, identity=None)
            known = draft.volumes.get(blank.key) or blank
            draft.put(replace(known, holders=tuple(sorted({*known.holders, *own}, key=lambda one: (one.service, one.slot)))))
