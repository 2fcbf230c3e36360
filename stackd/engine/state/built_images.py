"""Decides which images of builds may run, and which the cluster no longer needs (design/074). No I/O."""

from __future__ import annotations

from collections.abc import Container

from stackd.engine.state.builds import Build, BuiltImage
from stackd.engine.state.data_history import is_image_lost
from stackd.engine.state.model import Source
from stackd.engine.state.pushed_images import unneeded_images
from stackd.engine.state.view import View
from stackd.spec.build_recipe import is_built_name

HISTORY_IMAGES_KEPT = 64
"""Number of built images that are kept only because an old release has them. They count towards the limit of pushed images."""


def available_images(view: View) -> set[str]:
    """Return the names of the built images that the managers have."""
    images = view.cluster.images if view.cluster is not None else ()
    return {image.name for image in images if is_built_name(image.name) and not is_image_lost(view, image)}


def usable_images(source: Source, build: Build, available: Container[str]) -> tuple[BuiltImage, ...]:
    """Return the images of a build that `source` may run, or none if the newest isn't among them."""
    usable = tuple(image for image in build.images if may_run(source, image, available))
    return usable if usable[-1:] == build.images[-1:] else ()


def may_run(source: Source, image: BuiltImage, available: Container[str]) -> bool:
    """Return True if an image still exists, and came from a sender that `source` trusts."""
    return image.name in available and (image.is_trusted or not source.signers)


def expired_built_images(view: View, retained: Container[str]) -> list[str]:
    """Return the built images to remove: those that no stored release has, and the oldest of those that only old releases
    have. The `retained` ones and those of the sources' newest commits and hotfixes always stay.
    """
    images = view.cluster.images if view.cluster is not None else ()
    built = [image.name for image in images if is_built_name(image.name) and image.name not in retained]
    if not built:
        return []
    current = {build.images[-1].name for build in view.builds.values() if build.is_needed and build.images}
    spare = [name for name in built if name not in current]
    unneeded = {image.name for image in unneeded_images(view)}
    of_history = [name for name in spare if name not in unneeded]
    return [name for name in spare if name in unneeded] + of_history[:-HISTORY_IMAGES_KEPT]
