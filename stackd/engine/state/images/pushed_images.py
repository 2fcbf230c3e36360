"""Decides which pushed images may go. Each may be the only copy, so none does unless a retention period is set. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Set

from stackd.engine.state.task_state import is_terminal
from stackd.engine.state.values import PushedImage
from stackd.engine.state.view import View
from stackd.spec.builds.recipe import is_built_name
from stackd.spec.stack import MountType
from stackd.spec.syntax.shorthand import tagged_name

IMAGES_MAX = 256
"""Maximum number of pushed images. Every manager stores all of them on disk, and the cluster record lists them."""

NEWEST_KEPT = 32
"""Number of latest pushes that never make way for another, because their deployment may be yet to come."""


def pushed_images(view: View) -> tuple[PushedImage, ...]:
    """Return the cluster's pushed and built images, oldest first."""
    return view.cluster.images if view.cluster is not None else ()


def images_of_specs(view: View, specs: Iterable[str]) -> set[str]:
    """Return the names of the images that the task specs with these digests run or mount."""
    names = set()
    for row in filter(None, map(view.specs.get, specs)):
        container = row.spec.container
        names.add(container.image)
        names.update(mount.source for mount in container.mounts if mount.type is MountType.IMAGE)
    return set(map(tagged_name, names))


def images_of_manifests(view: View, manifests: Iterable[str]) -> set[str]:
    rows = filter(None, map(view.manifests.get, manifests))
    return images_of_specs(view, {service.spec for row in rows for service in row.stack.services})


def images_of_history(view: View) -> set[str]:
    """Return the images of every stored task spec, which includes those of old releases."""
    return images_of_specs(view, (row.key for row in view.specs.values()))


def running_images(view: View) -> set[str]:
    """Return the images of the services, and of the tasks that haven't ended."""
    specs = {service.spec for service in view.services.values()}
    for task in view.tasks.values():
        if task.spec not in specs and not is_terminal(view.status_of(task.id).state):
            specs.add(task.spec)
    return images_of_specs(view, specs)


def is_among(image: PushedImage, names: Set[str]) -> bool:
    """Return True if `names` has an image's name or one of its IDs."""
    return not names.isdisjoint((image.name, tagged_name(image.name), *(f"sha256:{id}" for id in image.ids)))


def unneeded_images(view: View) -> list[PushedImage]:
    """Return the pushed images that no task, service or possible rollback runs or mounts, oldest first."""
    needed = images_of_history(view)
    return [image for image in pushed_images(view) if not is_among(image, needed)]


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
