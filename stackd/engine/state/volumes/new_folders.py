"""Decides which of a project's missing folders a node may create (design/volumes). Pure."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceSettings, TaskSpec


def creatable_folders(view: View, service: Service, task: Task) -> tuple[str, ...]:
    """Return the service's `new_folders` that no node has had. An empty one would hide that its data is lost, or elsewhere."""
    folders = tuple(path for path in service.settings.new_folders if not any(copy.since for copy in view.copies_of(path)))
    if not folders or task.slot:
        return folders
    had = _mounted_before(view, task)
    return tuple(path for path in folders if path not in had)


def _mounted_before(view: View, task: Task) -> set[str]:
    """Return what a global service may have mounted on a task's node. Each node has its own folders, and none is recorded.

    Rejected tasks push the one that ran out of the history, so a full history counts as having run.
    """
    earlier = [
        other for other in view.tasks_of_node(task.node_id) if other.service_id == task.service_id and other.id != task.id
    ]
    is_full = view.cluster is not None and len(earlier) + 1 >= view.cluster.history_limit
    started = (other for other in earlier if is_full or view.status_of(other.id).running_at)
    specs = filter(None, (view.specs.get(other.spec) for other in started))
    return {mount.source for row in specs for mount in row.spec.container.mounts}


def with_noted_folders(settings: ServiceSettings, task: TaskSpec, deployed: Service) -> ServiceSettings:
    """Keep the `new_folders` that a service still mounts. They exist in the project by now, which is no change."""
    kept = {mount.source for mount in task.container.mounts}.intersection(deployed.submitted.settings.new_folders)
    if not kept:
        return settings
    return replace(settings, new_folders=tuple(sorted(kept.union(settings.new_folders))))
