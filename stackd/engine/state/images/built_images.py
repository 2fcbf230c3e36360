"""Decides which images of builds may run, and which the cluster no longer needs (design/builds). No I/O."""

from __future__ import annotations

from collections.abc import Container, Iterator, Set

from stackd.base.ids import ManifestDigest
from stackd.engine.state.images.pushed_images import (
    images_of_manifests,
    images_of_specs,
    is_among,
    pushed_images,
    running_images,
    unneeded_images,
)
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuiltImage
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.sources.promotion import promotion_of
from stackd.engine.state.view import View
from stackd.engine.state.volumes.restore_history import is_image_lost
from stackd.engine.state.volumes.stack_data import active_rollback
from stackd.spec.builds.recipe import is_built_name, is_preview_name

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


def waiting_images(view: View) -> set[str]:
    """Return the images that are yet to be deployed: by a source's newest commit, a hotfix, a promotion or a rollback."""
    names = {build.images[-1].name for build in view.builds.values() if build.is_needed and build.images}
    submitted = (service.submitted.spec for service in view.services.values() if service.submitted.spec != service.spec)
    return names | images_of_specs(view, submitted) | images_of_manifests(view, _waiting_manifests(view))


def _waiting_manifests(view: View) -> Iterator[ManifestDigest]:
    yield from (candidate.manifest for candidate in view.candidates.values())
    for source in view.sources.values():
        if source.after:
            _, tested, pending = promotion_of(view, source, view.now)
            for offered in filter(None, (tested, pending)):
                yield from offered.manifests
    rollback = active_rollback(view)
    if rollback is None:
        return
    if (release := view.releases.get(rollback.release)) is not None:
        yield from (release.manifest, release.rollback_manifest)
    elif (revision := view.revisions.get(rollback.target)) is not None:
        yield from revision.manifests


def spare_built_images(view: View, retained: Container[str]) -> list[str]:
    """Return the built images that may go, oldest first: those that aren't `retained`, don't run and don't wait."""
    built = [image for image in pushed_images(view) if is_built_name(image.name) and image.name not in retained]
    if not built:
        return []
    needed = running_images(view) | waiting_images(view)
    return [image.name for image in built if not is_among(image, needed)]


def preview_images(view: View) -> set[str]:
    """Return the images that the cluster has from the builds of open pull requests."""
    builds = (build for build in view.builds.values() if origin_of_source(view, build.source) is not None)
    return {image.name for build in builds for image in build.images} & available_images(view)


def images_for_room(view: View, retained: Set[str]) -> list[str]:
    """Return the built images that a short disk may cost. Those of previews come first, with their rollback targets."""
    of_previews = preview_images(view)
    return sorted(spare_built_images(view, retained - of_previews), key=lambda name: name not in of_previews)


def expired_built_images(view: View, retained: Container[str]) -> list[str]:
    """Return the spare images to remove on any disk: those that no stored release has, and the oldest of the others."""
    spare = spare_built_images(view, retained)
    if not spare:
        return []
    unneeded = {image.name for image in unneeded_images(view)}
    if of_previews := set(filter(is_preview_name, spare)):  # an unused spec stays for a while, and needn't keep these
        unneeded |= of_previews - images_of_manifests(view, (row.digest for row in view.manifests.values()))
    of_history = sorted((name for name in spare if name not in unneeded), key=lambda name: name not in of_previews)
    return [name for name in spare if name in unneeded] + of_history[:-HISTORY_IMAGES_KEPT]
