"""Keeps a default alone from replacing a task or rerunning a job (design/stack-files). No I/O.

A service that was deployed before a default existed gets it in two steps. Its settings change in place, with the next
deployment of its stack. The fields of its task spec wait until its tasks are replaced for another reason.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.levels import without_notes
from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.definitions import is_same_spec
from stackd.engine.state.view import View
from stackd.manager.deploy.present_versions import PresentVersions
from stackd.spec.stack import ServiceSettings, ServiceSpec, TaskSpec
from stackd.spec.stack.digest import without_placement
from stackd.spec.stack.filled_fields import differing_fields, without_gains


def without_new_defaults(view: View, present: Service, service: ServiceSpec, task: TaskSpec) -> TaskSpec:
    """Return the task spec to deploy for `service`: `task`, but without its defaults if only they would replace tasks."""
    released = PresentVersions(view, present.stack).released(service.name)
    versions: list[ServiceManifest | Service] = [*released, present.submitted]
    for version in versions:
        if (row := view.specs.get(version.spec)) is None:
            continue
        stored = row.spec
        if stored == task:
            break
        filled = set(service.filled_fields).difference(_asked_for(version.settings, service.settings))
        plain = without_gains(task, stored, filled)
        if plain != task and is_same_spec(without_placement(stored), without_placement(plain)):
            return plain
    return task


def _asked_for(before: ServiceSettings, after: ServiceSettings) -> Iterator[str]:
    """Yield the task fields whose default follows from a setting that the user has changed. These protect data at once."""
    if before.when_lost is not after.when_lost:
        yield "fence"
    has_become_several = before.replicas <= 1 < after.replicas
    has_joined_group = after.replicas <= 1 and before.update_group != after.update_group
    if has_become_several or has_joined_group:
        yield "unhealthy"


def gains_only_defaults(view: View, present: Service, service: ServiceSpec, task: TaskSpec, settings: ServiceSettings) -> bool:
    """Return True if deploying `task` and `settings` would change a service, but only in settings that its file omits."""
    changed = set(differing_fields(without_notes(present.submitted.settings), without_notes(settings)))
    if not changed or not changed.issubset(service.filled_fields):
        return False
    row = view.specs.get(present.submitted.spec)
    return row is not None and is_same_spec(row.spec, task)
