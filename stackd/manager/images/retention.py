"""The leader's side of image garbage collection: it tells the nodes which images they must keep, and removes old images that
users pushed to the cluster, if a retention period is set.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache

from stackd.base.errors import StackdError
from stackd.base.ids import ManifestDigest, SpecDigest
from stackd.base.time import Instant
from stackd.engine.admit.inputs import SetImages
from stackd.engine.outcome.revisions import last_good_revision
from stackd.engine.state.images.built_images import expired_built_images, waiting_images
from stackd.engine.state.images.pushed_images import unneeded_images
from stackd.engine.state.model import Cluster, Revision, Service
from stackd.engine.state.releases.history import needed_releases, release_histories
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import View
from stackd.images.reference import kept_name, normalize_image_name
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.spec.builds.recipe import is_built_name

DEBOUNCE_SECONDS = 5.0
INTERVAL_SECONDS = 60.0


def retained_images(view: View) -> tuple[str, ...]:
    """Return the names of the images that nodes keep: those of each service's current, next and previous version, and those of
    the releases and revisions that `stackd rollback` would return to.
    """
    specs = {digest for service in view.services.values() for digest in _versions(service)}
    manifests = filter(None, map(view.manifests.get, set(_rollback_targets(view))))
    specs.update(service.spec for manifest in manifests for service in manifest.stack.services)
    return tuple(sorted(_image_names(view, specs)))


def expired_images(view: View, now: Instant) -> tuple[str, ...]:
    """Return the images that users pushed to the cluster and that are older than its retention period. A pushed image may be
    the only copy, so it is kept while a task, a service or a possible rollback target uses it.
    """
    cluster = view.cluster
    if cluster is None or not cluster.pushed_image_retention_ns:
        return ()
    unneeded = (image for image in unneeded_images(view) if not is_built_name(image.name))
    return tuple(image.name for image in unneeded if now - image.pushed_at >= cluster.pushed_image_retention_ns)


def _versions(service: Service) -> Iterator[SpecDigest]:
    yield service.spec
    yield service.submitted.spec
    if service.previous is not None:
        yield service.previous.spec


def _rollback_targets(view: View) -> Iterator[ManifestDigest]:
    for revision in filter(None, (last_good_revision(view, source.name) for source in view.sources.values())):
        yield from revision.manifests
    for history in release_histories(view, (stack.name for stack in view.stacks.values())).values():
        for release in needed_releases(view, history):
            if release is history[-1] or release.has_worked:
                yield release.manifest
            if release.served is not None:
                yield release.served.manifest


def _image_names(view: View, specs: Iterable[SpecDigest]) -> set[str]:
    names: set[str] = set()
    for row in filter(None, map(view.specs.get, specs)):
        container = row.spec.container
        names.update(_names_of(container.image, container.digest))
        for _, image_id in container.local_ids:
            names.update((image_id, kept_name(image_id)))
    return names


@lru_cache(16_384)
def _names_of(image: str, digest: str) -> tuple[str, ...]:
    """Return the names under which a node may have an image: as written, and with the digest that its tag was pinned to."""
    if image.startswith("sha256:"):
        return (image,)
    with contextlib.suppress(StackdError):  # a task that runs without an image may have any text here
        return tuple(map(normalize_image_name, (image, f"{image}@{digest}") if digest else (image,)))
    return ()


class ImageRetention:
    """The leader's control loop that tells nodes which images to keep, and removes expired images that users pushed to the
    cluster. `announce` sends the names of the retained images to all connected nodes.
    """

    def __init__(self, writer: Writer, announce: Callable[[tuple[str, ...]], None]) -> None:
        self._writer = writer
        self._announce = announce
        self.controller = Controller(
            "image-retention", self.reconcile, (Cluster, NodeStatus, Revision, Service), INTERVAL_SECONDS
        )

    async def reconcile(self) -> None:
        await asyncio.sleep(DEBOUNCE_SECONDS)
        view = self._writer.view
        retained = retained_images(view)
        self._announce(tuple(sorted({*retained, *filter(is_built_name, waiting_images(view))})))
        if expired := (*expired_images(view, self._writer.deadline_time()), *expired_built_images(view, set(retained))):
            await self._writer.execute(SetImages(removed=expired, principal=SYSTEM))
