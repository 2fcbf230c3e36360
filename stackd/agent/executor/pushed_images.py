"""Images that were pushed to the cluster. Nodes fetch their archives from a manager instead of a registry."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Protocol

from stackd.base.errors import Retry, StackdError, Unavailable
from stackd.content.fetcher import ContentFetcher
from stackd.content.layout import Layout, open_joined, stored_layout
from stackd.content.store import ContentStore
from stackd.engine.state.values import PushedImage
from stackd.images.reference import normalize_image_name

log = logging.getLogger(__name__)


class ImageTarget(Protocol):
    """An executor's image store, into which pushed images are loaded. Its methods raise StackdError."""

    @property
    def needs_oci_layout(self) -> bool:
        """Return True if only an archive in the OCI format may leave layers out."""
        ...

    async def has_pushed(self, image: PushedImage, /) -> bool:
        """Return True if the store has this push of the image."""
        ...

    async def has_layers(self, diff_ids: Sequence[str], /) -> list[bool]:
        """Return for each layer of an image, bottom first, whether an archive may leave it out."""
        ...

    async def load_archive(self, archive: Path, image: PushedImage, /) -> None:
        """Load the archive of a pushed image."""
        ...


class PushedImages:
    """The images that users pushed directly to the cluster, as listed by the manager. Call `connect` before fetching any."""

    def __init__(self) -> None:
        self._known: dict[str, PushedImage] = {}
        self._lock = asyncio.Lock()
        self._carrier: ContentFetcher | None = None
        self._is_manager: Callable[[], bool] = lambda: False

    def connect(self, carrier: ContentFetcher, is_manager: Callable[[], bool]) -> None:
        """Set the client (`carrier`) that downloads image archives from the managers. If `is_manager` returns True, archives
        are kept after use, because other nodes fetch them from this one.
        """
        self._carrier, self._is_manager = carrier, is_manager

    def apply(self, images: tuple[PushedImage, ...]) -> tuple[PushedImage, ...]:
        """Replace the list of images that users uploaded directly to the cluster, and return those that are new or changed."""
        before, self._known = self._known, {one.name: one for one in images}
        return tuple(one for one in images if before.get(one.name) != one)

    def find(self, name: str) -> PushedImage | None:
        """Return the image that a user uploaded directly to the cluster under this name, or None."""
        try:
            return self._known.get(normalize_image_name(name)) if self._known and self._carrier is not None else None
        except StackdError:
            return None

    def names_in(self, image: PushedImage) -> set[str]:
        """Return the names of all pushed images that share the archive of `image`."""
        return {image.name, *(one.name for one in self._known.values() if one.content == image.content)}

    async def load(self, image: PushedImage, target: ImageTarget) -> None:
        """Download an image and load it into `target`, unless it is there. Only one image is handled at a time. Raises
        StackdError.
        """
        if await target.has_pushed(image):
            return
        async with self._lock:
            if await target.has_pushed(image):  # another task has loaded it meanwhile
                return
            if image.layout:
                await self._load_layers(image, target)
            else:
                await target.load_archive(await self._fetch(image, image.content), image)
                await self._discard([image.content])

    async def _load_layers(self, image: PushedImage, target: ImageTarget) -> None:
        """Load an image without downloading the layers that `target` has, or whole if that fails."""
        await self._fetch(image, image.layout)
        layout = await asyncio.to_thread(stored_layout, self._store, image.layout)
        omitted = await self._present_layers(layout, target)
        try:
            await self._load_without(omitted, layout, image, target)
        except StackdError as error:
            if not omitted or error.retry is Retry.LATER:
                raise
            log.info("failed to load only the new layers, loading all: image=%s reason=%s", image.name, error.message)
            await self._load_without({}, layout, image, target)
        await self._discard([image.layout, *layout.digests])

    async def _present_layers(self, layout: Layout, target: ImageTarget) -> dict[int, str]:
        """Return the digests of the layers that `target` needn't read, by their offsets in the archive."""
        present: set[int] = set()
        needed: set[int] = set()
        for layers in await asyncio.to_thread(_layer_offsets, self._store, layout):
            has_layers = await target.has_layers([diff_id for diff_id, _ in layers])
            for (_, offset), is_present in zip(layers, has_layers, strict=True):
                (present if is_present else needed).add(offset)
        return {offset: layer.digest for offset, layer in layout.placed_layers() if offset in present - needed}

    async def _load_without(self, omitted: Mapping[int, str], layout: Layout, image: PushedImage, target: ImageTarget) -> None:
        for digest in layout.digests:
            if digest not in omitted.values():
                await self._fetch(image, digest)
        with self._store.scratch_file() as archive:
            as_oci = bool(omitted) and target.needs_oci_layout
            await asyncio.to_thread(_write_archive, self._store, layout, omitted, archive, as_oci=as_oci)
            await target.load_archive(archive, image)

    @property
    def _store(self) -> ContentStore:
        assert self._carrier is not None
        return self._carrier.store

    async def _fetch(self, image: PushedImage, digest: str) -> Path:
        assert self._carrier is not None
        try:
            return await self._carrier.ensure_local(digest)
        except Unavailable as error:
            if error.code != "content.nowhere":
                raise
            again = f"if the cluster was restored, push it again: `stackd image push {image.name}`"
            raise Unavailable(error.code, f"no reachable manager has the pushed image {image.name}; {again}") from error

    async def _discard(self, digests: Iterable[str]) -> None:
        if self._is_manager():
            return
        for digest in digests:
            await asyncio.to_thread(self._store.remove, digest)


def _layer_offsets(store: ContentStore, layout: Layout) -> list[list[tuple[str, int]]]:
    """Return what a layout alone says about the layers of its images. That is nothing if a config is as large as a layer."""
    from stackd.images.archive import open_archive  # lazy: most daemons never need it

    try:
        with open_joined(store, layout, absent=layout.digests) as file, open_archive(file, store.directory) as archive:
            return list(archive.layer_offsets())
    except StackdError as error:
        log.info("failed to list the layers of an image, fetching all: reason=%s", error.message)
        return []


def _write_archive(store: ContentStore, layout: Layout, omitted: Mapping[int, str], path: Path, *, as_oci: bool) -> None:
    from stackd.images.archive import open_archive
    from stackd.images.oci_archive import write_oci_without

    with (
        open_joined(store, layout, absent=omitted.values()) as file,
        open_archive(file, store.directory) as archive,
        open(path, "wb") as target,
    ):
        if as_oci:
            write_oci_without(archive, omitted, target)
        else:
            archive.write_without(omitted, target)
