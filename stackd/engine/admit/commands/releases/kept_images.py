"""Keeps a source that only undoes a change by hand from starting an image which the data has left behind. No I/O."""

from __future__ import annotations

from stackd.engine.admit.inputs import DeployCommit, RepairStacks
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import later_images, returning_service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.values.data_identity import ImageBuild
from stackd.engine.state.view import View


def keeps_later_image(view: View, given: DeployCommit | RepairStacks, stack: str, wanted: ServiceManifest) -> bool:
    """Return True if a source must leave a service as a person has changed or removed it."""
    service = returning_service(view, stack, wanted)
    if not (service.override or service.removing) or service.name not in view.data_writers:
        return False
    if not given.leaves(stack) and _changes_image(view, stack, wanted):
        return False  # the commit asks for that image
    return bool(later_images(view, service, spec_of(view, wanted.spec)))


def _changes_image(view: View, stack: str, wanted: ServiceManifest) -> bool:
    deployed = current_manifest(view, stack)
    before = next((old for old in deployed.services if old.name == wanted.name), None) if deployed is not None else None
    if before is None:
        return True
    old_image, new_image = (ImageBuild.of(spec_of(view, service.spec).container) for service in (before, wanted))
    return not old_image.is_same(new_image)
