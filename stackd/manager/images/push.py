"""Handlers for images that users upload directly to the cluster instead of to a registry. The managers replicate each image
archive, and the cluster state refers to it by digest.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from stackd.api.control import images as api
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import rfc3339
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import SetImages
from stackd.engine.state.data_history import is_image_lost
from stackd.engine.state.values import PushedImage
from stackd.engine.state.view import View
from stackd.images.reference import normalize_image_name
from stackd.manager.core.reply import accepted

if TYPE_CHECKING:
    from stackd.manager.core.writer import Writer
    from stackd.manager.images.content_replicator import ContentReplicator


class ImagePushHandlers:
    """RPC handlers that add, list and remove images that users upload directly to the cluster instead of to a registry."""

    def __init__(self, contents: ContentReplicator, writer: Writer) -> None:
        self._contents = contents
        self._writer = writer

    @property
    def _view(self) -> View:
        return self._writer.view

    @handles(api.PUSHED_IMAGES)
    async def pushed(self, request: Empty, caller: Caller) -> api.PushedImages:
        cluster = self._view.cluster
        return _images_view(self._writer.view, cluster.images if cluster is not None else ())

    @handles(api.PUSH_IMAGES)
    async def push(self, request: api.PushImagesRequest, caller: Caller) -> api.PushedImages:
        """Register the images in an uploaded archive.

        Raises StackdError with image.archive.* for an invalid archive, or the errors of `ContentReplicator.replicate`.
        """
        path = await asyncio.to_thread(self._contents.store.path, request.content)
        found, own_names = await asyncio.to_thread(_names_in, path, request.name)
        await self._contents.replicate((request.content,))
        size, now = path.stat().st_size, self._writer.now
        images = tuple(
            PushedImage(name=name, content=request.content, size_bytes=size, pushed_at=now, ids=ids, renamed=bool(request.name))
            for name, ids in found.items()
        )
        command = SetImages(images=images, principal=caller.principal, role=caller.role, archive_names=own_names)
        accepted(await self._writer.submit(command))
        return _images_view(self._writer.view, images)

    @handles(api.UNPUSH_IMAGE)
    async def unpush(self, request: api.UnpushImageRequest, caller: Caller) -> Empty:
        removed = (normalize_image_name(request.name),)
        accepted(await self._writer.submit(SetImages(removed=removed, principal=caller.principal, role=caller.role)))
        return Empty()


def _names_in(path: Path, name: str) -> tuple[dict[str, tuple[str, ...]], tuple[str, ...]]:
    """Read an uploaded image archive. Return the image IDs for each name to register in the cluster, and the names that the
    archive itself contains, which differ if the user gave a `name`.
    """
    from stackd.images.archive import open_archive  # lazy: most managers never need it

    with open(path, "rb") as file, open_archive(file, path.parent) as archive:
        found = dict(archive.names(name))
        own_names = tuple(archive.own_names())
    if not found or not all(found.values()):
        raise StackdError(
            "image.archive.bad", "the archive contains no image", hint="create an archive with `docker save NAME -o FILE`"
        )
    return found, own_names


def _images_view(view: View, images: tuple[PushedImage, ...]) -> api.PushedImages:
    by_name: Callable[[PushedImage], str] = lambda image: image.name  # noqa: E731
    return api.PushedImages(
        items=tuple(
            api.PushedImageView(
                name=one.name, size_bytes=one.size_bytes, pushed_at=rfc3339(one.pushed_at), is_lost=is_image_lost(view, one)
            )
            for one in sorted(images, key=by_name)
        )
    )
