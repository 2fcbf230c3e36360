"""Decides which pushed images may go. Each may be the only copy, so none does unless a retention period is set. Pure."""

from __future__ import annotations

from stackd.engine.state.values import PushedImage
from stackd.engine.state.view import View
from stackd.spec.build_recipe import is_built_name
from stackd.spec.shorthand import tagged_name
from stackd.spec.stack import MountType

IMAGES_MAX = 256
"""Maximum number of pushed images. Every manager stores all of them on disk, and the cluster record lists them."""

NEWEST_KEPT = 32
"""Number of latest pushes that never make way for another, because their deployment may be yet to come."""


def unneeded_images(view: View) -> list[PushedImage]:
    """Return the pushed images that no task, service or possible rollback runs or mounts, oldest first."""
    containers = [row.spec.container for row in view.specs.values()]
    mounted = (mount.source for one in containers for mount in one.mounts if mount.type is MountType.IMAGE)
    needed = set(map(tagged_name, (*mounted, *(one.image for one in containers))))
    images = view.cluster.images if view.cluster is not None else ()
    return [one for one in images if needed.isdisjoint((tagged_name(one.name), *(f"sha256:{id}" for id in one.ids)))]


def evictable_images(view: View) -> list[PushedImage]:
    """Return the images that may make way for a push at the limit, oldest first."""
    if view.cluster is None or not view.cluster.pushed_image_retention_ns:
        return []
    newest = {one.name for one in view.cluster.images[-NEWEST_KEPT:]}
    return [image for image in unneeded_images(view) if image.name not in newest and not is_built_name(image.name)]


def room_hint(view: View) -> str:
    """Return the commands that make room for more pushed images."""
    if not (unneeded := unneeded_images(view)):
        return "services or their history use all of them: remove old ones with `stackd image rm --pushed NAME`"
    remove = f"remove unused ones, as with `stackd image rm --pushed {unneeded[0].name}`"
    if view.cluster is not None and view.cluster.pushed_image_retention_ns:
        return remove
    return f"run `stackd cluster update --pushed-image-retention 720h` to let the oldest unused ones go, or {remove}"
