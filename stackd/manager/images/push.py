"""Handlers for images that users upload directly to the cluster instead of to a registry. The managers replicate each image
archive, and the cluster state refers to it by digest.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, NamedTuple

from stackd.api.control import images as api
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import StackdError
from stackd.content.layout import open_joined, read_layout
from stackd.content.store import ContentStore, StoredContent
from stackd.engine.admit.inputs import SetImages
from stackd.engine.state.images.pushed_images import pushed_images
from stackd.engine.state.values import PushedImage
from stackd.engine.state.view import View
from stackd.images.reference import normalize_image_name
from stackd.manager.core.reply import accepted
from stackd.manager.images.listing import list_images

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
        return list_images(self._view, pushed_images(self._view))

    @handles(api.PUSH_IMAGES)
    async def push(self, request: api.PushImagesRequest, caller: Caller) -> api.PushedImages:
        """Register the images in an uploaded archive.

        Raises StackdError with image.archive.* for an invalid archive, or the errors of `ContentReplicator.replicate`.
        """
        upload = await asyncio.to_thread(
            read_upload, self._contents.store, request.content, partial(_names_in, name=request.name)
        )
        await self._contents.replicate((request.content, *upload.layers))
        images = tuple(
            PushedImage(
                name=name,
                content=upload.archive.digest,
                size_bytes=upload.archive.size_bytes,
                pushed_at=self._writer.now,
                ids=ids,
                renamed=bool(request.name),
                layout=upload.layout,
            )
            for name, ids in upload.names.ids.items()
        )
        command = SetImages(images=images, principal=caller.principal, role=caller.role, archive_names=upload.names.own_names)
        reply = await self._writer.submit(command)
        self._contents.store.claims.release(caller.principal, (request.content, *upload.layers))
        accepted(reply)
        return list_images(self._view, images)

    @handles(api.UNPUSH_IMAGE)
    async def unpush(self, request: api.UnpushImageRequest, caller: Caller) -> Empty:
        name = normalize_image_name(request.name)
        images = [image for image in pushed_images(self._view) if image.name == name]
        accepted(await self._writer.submit(SetImages(removed=(name,), principal=caller.principal, role=caller.role)))
        await self._contents.space.free_everywhere(images)
        return Empty()


class ArchiveNames(NamedTuple):
    """The image `ids` for each name to register in the cluster, and the `own_names` that the archive itself contains."""

    ids: dict[str, tuple[str, ...]]
    own_names: tuple[str, ...] = ()


class Upload(NamedTuple):
    """An uploaded `archive` with its `names`. `layout` and `layers` are empty if it came whole."""

    archive: StoredContent
    names: ArchiveNames
    layout: str = ""
    layers: tuple[str, ...] = ()


def read_upload(store: ContentStore, content: str, read_names: Callable[[BinaryIO, Path], ArchiveNames]) -> Upload:
    """Read the archive or layout with the digest `content`. `read_names` gets the archive and a scratch directory."""
    path = store.path(content)
    layout = read_layout(path)
    if layout is None:
        with open(path, "rb") as whole:
            return Upload(StoredContent(content, path.stat().st_size), read_names(whole, path.parent))
    with open_joined(store, layout) as file:
        names = read_names(file, path.parent)
        file.seek(0)
        digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[call-overload]  # a readable binary file
        return Upload(StoredContent(digest, file.tell()), names, content, layout.digests)


def _names_in(file: BinaryIO, scratch: Path, name: str) -> ArchiveNames:
    """Read the names in an uploaded image archive. A `name` that the user gave is registered instead."""
    from stackd.images.archive import open_archive  # lazy: most managers never need it

    with open_archive(file, scratch) as archive:
        found = dict(archive.names(name))
        own_names = tuple(archive.own_names())
    if not found or not all(found.values()):
        raise StackdError(
            "image.archive.bad", "the archive contains no image", hint="create an archive with `docker save NAME -o FILE`"
        )
    return ArchiveNames(found, own_names)
