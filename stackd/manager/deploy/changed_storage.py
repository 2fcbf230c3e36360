"""Tells whether a change concerns the places where a stack keeps its data. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.view import View
from stackd.spec.stack import Mount, ServiceSettings, TaskSpec
from stackd.spec.volumes.mount_kinds import FOLDERS, VOLUMES, mount_kind

_STORAGE = VOLUMES | FOLDERS

_Use = tuple[str, Mount, int]
"""A service's name, one of its mounts, and the size of the mirror that it asks for."""


def changes_storage(view: View, manifest: StackManifest, unstored: Iterable[SpecRow]) -> bool:
    """Return True if a stack's definition has other volumes, host folders or mirrors than its services have now."""
    present: set[_Use] = set()
    for service in view.services_of_stack(manifest.name):
        row = view.specs.get(service.submitted.spec)
        if row is not None and not service.removing and service.one_off is None:
            present.update(_uses(service.name, row.spec, service.submitted.settings))
    specs = {row.digest: row for row in unstored}
    wanted: set[_Use] = set()
    for defined in manifest.services:
        row = specs.get(defined.spec) or view.specs.get(defined.spec)
        if row is not None:
            wanted.update(_uses(view.full_service_name(manifest.name, defined.name), row.spec, defined.settings))
    return wanted != present


def _uses(service: str, spec: TaskSpec, settings: ServiceSettings) -> Iterator[_Use]:
    for mount in spec.container.mounts:
        if mount_kind(mount) in _STORAGE:
            yield service, mount, settings.mirror_bytes
