"""Handles a commit that changes a directory that provided a volume's initial content (its seed). Does no I/O.

The volume keeps its data, so such a change alone replaces no tasks. It is recorded with the stack's ignored keys, which `plan`
and `status` report, until its tasks are replaced for another reason, or a commit may create the volume again.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from stackd.engine.state.model import Service
from stackd.engine.state.releases.definitions import is_same_spec
from stackd.engine.state.values import IgnoredKey
from stackd.engine.state.view import View
from stackd.manager.deploy.new_defaults import without_new_defaults
from stackd.spec.stack import KeyEffect, Mount, ServiceSettings, ServiceSpec, TaskSpec


def keep_seeds(
    view: View, present: Service, service: ServiceSpec, task: TaskSpec, settings: ServiceSettings
) -> tuple[TaskSpec, list[IgnoredKey]]:
    """Return the task spec to deploy for the existing service `present`, and a record for each changed git directory that only
    provided a volume's initial content.
    """
    row = view.specs.get(present.submitted.spec)
    if row is None:
        return task, []
    before = {mount.source: mount for mount in row.spec.container.mounts if mount.seeded_from}
    mounts = tuple(_with_earlier_seed(mount, before) for mount in task.container.mounts)
    changed = {one.seeded_from: one.source for one, kept in zip(task.container.mounts, mounts, strict=True) if one != kept}
    records = [
        IgnoredKey(service=present.name, name=volume, value=path, effect=KeyEffect.SEED)
        for path, volume in sorted(changed.items())
    ]
    kept = replace(task, container=replace(task.container, mounts=mounts))
    # More tasks or other constraints may create the volume on a node, where it must start with this commit's files.
    earlier = present.submitted.settings
    adds_tasks = settings.replicas > earlier.replicas or settings.mode is not earlier.mode
    if is_same_spec(row.spec, without_new_defaults(view, present, service, kept)) and not adds_tasks:
        return kept, records
    return task, records


def _with_earlier_seed(mount: Mount, before: Mapping[str, Mount]) -> Mount:
    earlier = before.get(mount.source) if mount.seeded_from else None
    return mount if earlier is None else replace(mount, content=earlier.content, size_bytes=earlier.size_bytes)
