"""Images that were pushed to the cluster. Nodes fetch their archives from a manager instead of a registry."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from stackd.base.errors import StackdError, Unavailable
from stackd.content.fetcher import ContentFetcher
from stackd.engine.state.values import PushedImage
from stackd.images.reference import normalize_image_name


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

    @asynccontextmanager
    async def archive(self, image: PushedImage) -> AsyncIterator[Path]:
        """Download the archive of an image that was uploaded to the cluster, and yield a path that is valid inside the block.
        Only one archive is handled at a time. Raises StackdError.
        """
        assert self._carrier is not None
        async with self._lock:
            try:
                path = await self._carrier.ensure_local(image.content)
            except Unavailable as error:
                if error.code != "content.nowhere":
                    raise
                again = f"if the cluster was restored, push it again: `stackd image push {image.name}`"
                raise Unavailable(error.code, f"no reachable manager has the pushed image {image.name}; {again}") from error
            yield path
            if not self._is_manager():
                await asyncio.to_thread(self._carrier.store.remove, image.content)
