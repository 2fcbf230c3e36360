"""Checks the images that a pull request's services run or mount, before any lookup or pull uses a login for them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import Violation
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.view import View
from stackd.images.preview_access import check_preview_access, with_source_name
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.images.registry_logins import logins_of
from stackd.spec.builds.recipe import unbuilt_inputs
from stackd.spec.stack import MountType, StackSpec

REMEMBERED_IMAGES = 256


class PreviewImages:
    """Remembers the images that have passed, so that a registry is asked once for each."""

    def __init__(self, sealer: BlobSealer, off_loop: OffLoop) -> None:
        self._sealer = sealer
        self._off_loop = off_loop
        self._check = lru_cache(REMEMBERED_IMAGES)(check_preview_access)

    async def violations(self, view: View, source: str, stacks: Iterable[StackSpec]) -> list[Violation]:
        """Return the first forbidden image of each stack, if `source` deploys a pull request."""
        origin = origin_of_source(view, source)
        if origin is None:
            return []
        logins = logins_of(view, self._sealer, origin)
        own = {image.name for build in builds_of(view, source) for image in build.images}
        found = []
        for stack in stacks:
            for image, key in _images_of(stack):
                if image in own or (unbuilt_inputs(image) and "@" not in image):
                    continue
                try:
                    await self._off_loop(self._check, image, logins)
                except StackdError as error:
                    hint = with_source_name(error.hint, origin.parent)
                    found.append(Violation(code=error.code, message=error.message, hint=hint, stack=stack.name, key=key))
                    break
        return found


def _images_of(stack: StackSpec) -> Iterator[tuple[str, str]]:
    for service in stack.services:
        container = service.task.container
        yield container.image, f"services.{service.name}.image"
        for mount in container.mounts:
            if mount.type is MountType.IMAGE:
                yield mount.source, f"services.{service.name}.volumes"
