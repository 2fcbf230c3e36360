"""Tells whether the value that has a hazard is the same in two versions of a stack. No I/O."""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from stackd.engine.state.model.manifest import StackManifest
from stackd.manager.views.hazards.definitions import DefinedService, Definition
from stackd.spec.diff.changes import all_file_keys, changed_fields, file_key
from stackd.spec.env.commit_id import without_commit
from stackd.spec.hazards import MISSPELT_EXTENSION, Hazard
from stackd.spec.resolve.git_mounts import DATABASE_FILE
from stackd.spec.stack import TaskSpec

_Version = tuple[StackManifest | None, Definition]

_NAMES_IN_DIFF = {
    "cpus": "deploy.resources.limits.cpus",
    "deploy.placement.preferences": "deploy.placement.spread",
    "logging.driver": "log.name",
    "logging.options": "log.options",
    "mem_limit": "deploy.resources.limits.memory",
    "mem_reservation": "deploy.resources.reservations.memory",
    "network_mode": "networks",
    "pids_limit": "deploy.resources.limits.pids",
    "restart": "deploy.restart_policy.condition",
    "scale": "deploy.replicas",
    "tmpfs": "volumes",
}
"""The keys of a service whose value a diff reports under another key."""


class Likeness(enum.IntEnum):
    """The result of comparing a value with the deployed one. It is UNKNOWN if no spec has it, like a build's argument."""

    DIFFERENT = 0
    UNKNOWN = 1
    SAME = 2

    @classmethod
    def of(cls, is_same: bool) -> Likeness:
        return cls.SAME if is_same else cls.DIFFERENT


def compare_with_deployed(hazard: Hazard, old: _Version, new: _Version) -> Likeness:
    """Compare what the hazard's key sets in two versions, such as `services.web.environment.PASSWORD`."""
    if hazard.code == MISSPELT_EXTENSION:  # such a key sets nothing
        return Likeness.UNKNOWN
    old_manifest, old_definition = old
    new_manifest, new_definition = new
    section, _, rest = hazard.key.partition(".")
    before = {service.name: service for service in old_definition.services}
    if section in ("networks", "configs", "secrets"):
        deployed = _objects(old_manifest, section, hazard.items)
        return Likeness.of(deployed == _objects(new_manifest, section, hazard.items))
    if section == "volumes":
        return Likeness.of(_volumes(new_definition, hazard.items) <= _volumes(old_definition, hazard.items))
    if section == "x-stackd":  # its values are in the services
        kept = (service for service in new_definition.services if service.name in before)
        return min((_compare(hazard.key, hazard, before[service.name], service) for service in kept), default=Likeness.UNKNOWN)
    if section != "services":
        return Likeness.UNKNOWN
    for service in new_definition.services:
        if rest.startswith(f"{service.name}.") and service.name in before:
            return _compare(rest.removeprefix(f"{service.name}."), hazard, before[service.name], service)
    return Likeness.DIFFERENT


def _objects(manifest: StackManifest | None, section: str, names: Sequence[str]) -> list[object]:
    """Return a stack's networks, configs or secrets with these names, whether they are its own or external."""
    if manifest is None:
        return []
    return [item for item in (*getattr(manifest, section), *manifest.externals) if item.name in names]


def _volumes(definition: Definition, names: Sequence[str]) -> set[object]:
    """Return the definitions of the volumes with these names, which are stored only in their mounts."""
    mounts = (mount for service in definition.services for mount in service.task.container.mounts)
    return {(mount.source, mount.driver, mount.driver_options, mount.labels) for mount in mounts if mount.source in names}


def _compare(key: str, hazard: Hazard, old: DefinedService, new: DefinedService) -> Likeness:
    if hazard.code == DATABASE_FILE:  # it is the same whatever the other mounts have become
        packed = (mount for mount in old.task.container.mounts if mount.content and not mount.seeded_from)
        return Likeness.of(any(mount.target == hazard.subject for mount in packed))
    if key.startswith("environment."):
        name = key.removeprefix("environment.")
        return Likeness.of(_variables(old.task, name) == _variables(new.task, name))
    if key == "image":  # the new version isn't pinned yet
        return Likeness.of(old.task.container.image == new.task.container.image)
    for written, name in _NAMES_IN_DIFF.items():
        if f"{key}.".startswith(f"{written}."):
            key = name + key.removeprefix(written)
    if not any(_overlaps(key, name) for name in all_file_keys()):
        return Likeness.UNKNOWN
    changes = (*changed_fields(old.task, new.task), *changed_fields(old.settings, new.settings))
    related = ((before, after) for field, before, after in changes if _overlaps(key, file_key(field)))
    return min((_compare_lists(hazard, _as_list(before), _as_list(after)) for before, after in related), default=Likeness.SAME)


def _compare_lists(hazard: Hazard, before: list[Any], after: list[Any]) -> Likeness:
    """Compare the items of a changed list that have the hazard, so that it doesn't stop a change to the others."""
    if not before or not after:
        return Likeness.DIFFERENT
    if hazard.key.endswith(".mode"):  # the hazard's subject is the mode
        return Likeness.of(_modes(after)[hazard.subject] <= _modes(before)[hazard.subject])
    found = list(_selected(after, hazard.items))
    if found:
        deployed = list(_selected(before, hazard.items))
        is_old = all(found.count(item) <= deployed.count(item) for item in found)
    else:  # an unset variable that is a whole word of a command leaves no item
        is_old = all(item in after for item in before)
    return Likeness.UNKNOWN if is_old else Likeness.DIFFERENT


def _as_list(text: str) -> list[Any]:
    """Return the items of a value in a diff, or none if it is no list."""
    try:
        return msgspec.json.decode(text, type=list)
    except msgspec.DecodeError:
        return []


def _selected(items: list[Any], written: Sequence[str]) -> Iterator[Any]:
    """Yield the stored items that the written ones have become. A mount or a port is recognized by its target."""
    parts = {part.removesuffix("/tcp").removesuffix("/udp") for text in written for part in text.split(":")}
    for item in items:
        if item in written or (isinstance(item, dict) and str(item.get("target")) in parts):
            yield item


def _modes(items: list[Any]) -> Counter[str]:
    return Counter(str(item.get("mode", item.get("tmpfs_mode"))) for item in items)


def _variables(task: TaskSpec, name: str) -> list[str]:
    return [entry for entry in without_commit(task).container.env if entry.partition("=")[0] == name]


def _overlaps(first: str, second: str) -> bool:
    return f"{first}.".startswith(f"{second}.") or f"{second}.".startswith(f"{first}.")
