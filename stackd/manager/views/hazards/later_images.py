"""The hazard of a commit that changes a service, but still names the image from before an update by hand."""

from __future__ import annotations

import shlex
from collections.abc import Iterator

from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import describe_later_images, later_images
from stackd.engine.state.model import Service
from stackd.engine.state.releases.definitions import is_same_spec
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.values.data_identity import ImageBuild
from stackd.engine.state.view import View
from stackd.manager.views.hazards.definitions import Definition
from stackd.spec.hazards import Hazard

LATER_DATA = "volume.later_data"


def find_outdated_images(view: View, definition: Definition) -> Iterator[Hazard]:
    """Yield a hazard for each service whose change couldn't be deployed without starting old code on its data."""
    for wanted in definition.services:
        service = view.service_named(view.full_service_name(definition.stack, wanted.name))
        if service is None or not service.override or (deployed := current_manifest(view, definition.stack)) is None:
            continue
        before = next((old for old in deployed.services if old.name == wanted.name), None)
        if before is None:
            continue
        old_spec = spec_of(view, before.spec)
        if is_same_spec(old_spec, wanted.task) and before.settings.replicas == wanted.settings.replicas:
            continue
        image = ImageBuild.of(wanted.task.container)
        if image.is_same(ImageBuild.of(old_spec.container)) and (writes := later_images(view, service, wanted.task)):
            yield Hazard(
                code=LATER_DATA,
                subject=service.name,
                message=f"{service.name} would return to {image.name}, but {describe_later_images(writes)}",
                choices=(
                    f"to go on with the later image, set `image: {spec_of(view, service.spec).container.image}`",
                    way_back(view, service, image.name),
                ),
                key=f"services.{wanted.name}.image",
            )


def way_back(view: View, service: Service, image: str) -> str:
    """Return the way to ask for an image although later code has opened the data."""
    override = " --override" if source_of(view, service.stack) else ""
    return f"to start {image} on that data, run `stackd service update {service.name} --image {shlex.quote(image)}{override}`"
