"""Tells whether a key of a stack file has the same value in two versions of the stack. No I/O."""

from __future__ import annotations

from stackd.engine.state.model.manifest import StackManifest
from stackd.manager.views.hazards.definitions import DefinedService, Definition
from stackd.spec.diff.changes import changed_fields, file_key
from stackd.spec.env.commit_id import without_commit
from stackd.spec.stack import TaskSpec

_Version = tuple[StackManifest | None, Definition]


def is_deployed_value(key: str, old: _Version, new: _Version) -> bool:
    """Return True if nothing that `key` sets differs between two versions, such as `services.web.environment.PASSWORD`."""
    old_manifest, old_definition = old
    new_manifest, new_definition = new
    section, _, rest = key.partition(".")
    if section in ("networks", "configs", "secrets"):
        return bool(getattr(old_manifest, section, None) == getattr(new_manifest, section))
    before = {service.name: service for service in old_definition.services}
    if section == "services":
        for service in new_definition.services:
            if rest.startswith(f"{service.name}."):
                return service.name in before and _is_same(rest.removeprefix(f"{service.name}."), before[service.name], service)
        return False
    # A volume or a top-level `x-stackd` has no record of its own: its values are in the services that use it.
    own_key = "volumes" if section == "volumes" else key
    for service in new_definition.services:
        if service.name in before:
            is_same = _is_same(own_key, before[service.name], service)
        else:
            is_same = section == "volumes" and not service.task.container.mounts
        if not is_same:
            return False
    return True


def _is_same(key: str, old: DefinedService, new: DefinedService) -> bool:
    if key.startswith("environment."):
        prefix = key.removeprefix("environment.") + "="
        return _variables(old.task, prefix) == _variables(new.task, prefix)
    if key == "image":  # the new version isn't pinned yet
        return old.task.container.image == new.task.container.image
    changes = (*changed_fields(old.task, new.task), *changed_fields(old.settings, new.settings))
    return not any(_overlaps(key, file_key(field)) for field, _, _ in changes)


def _variables(task: TaskSpec, prefix: str) -> list[str]:
    return [entry for entry in without_commit(task).container.env if entry.startswith(prefix)]


def _overlaps(first: str, second: str) -> bool:
    return f"{first}.".startswith(f"{second}.") or f"{second}.".startswith(f"{first}.")
