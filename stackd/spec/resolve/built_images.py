"""Names the images of services that have a `build` section, in stacks that use Docker Compose semantics.

Nodes never build images.
"""

from __future__ import annotations

import re

from msgspec.structs import replace

from stackd.spec.document import BuildDocument, StackDocument
from stackd.spec.path_problems import PathProblems

NEEDS_BUILD = "spec.image.unbuilt"


def builds_in(document: StackDocument) -> dict[str, BuildDocument]:
    """Return the `build` section of each service that has one."""
    return {name: service.build for name, service in document.services.items() if service.build != BuildDocument()}


def built_image_name(stack: str, service: str) -> str:
    """Return the name that Compose gives the image of a service that has a `build` section and no `image`."""
    return re.sub("[-_]+", "-", f"{stack}-{service}".lower())


def with_prebuilt_images(document: StackDocument, stack: str, problems: PathProblems) -> StackDocument:
    """Return `document` with the images that `docker compose build` produces, and warn that they must be provided.

    They are never pulled, because a registry's image of that name, such as `mongo-express`, would be an unrelated one.
    """
    services = dict(document.services)
    for name, service in document.services.items():
        if service.build != BuildDocument() and (not service.image or service.pull_policy == "build"):
            image, path = service.image or built_image_name(stack, name), f"{service.path}.build"
            services[name] = replace(service, image=image, pull_policy="never")
            hint = f"run `docker compose -p {stack} build {name}` and `stackd image push {image}`, or `stackd apply --build`"
            problems.key_warning(
                NEEDS_BUILD, f'{path}: the image "{image}" must be built beforehand', path, hint, subject=image
            )
    return replace(document, services=services)
