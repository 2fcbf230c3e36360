"""Images that people have pushed to the cluster: a node fetches their archives from managers, and no registry is asked."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.content.carrier import Carrier
from stackd.engine.state.values import PushedImage
from stackd.images.reference import stored_name


class PushedImages:
    """Those that managers have last named to this node. It can fetch them once it is connected."""

    def __init__(self) -> None:
        self._known: dict[str, PushedImage] = {}
        self._turn = asyncio.Lock()
        self._carrier: Carrier | None = None
        self._is_manager: Callable[[], bool] = lambda: False

    def connect(self, carrier: Carrier, is_manager: Callable[[], bool]) -> None:
        """Fetch through `carrier`. On a manager its store is also where others fetch from, and sees to itself."""
        self._carrier, self._is_manager = carrier, is_manager

    def heed(self, given: tuple[PushedImage, ...]) -> tuple[PushedImage, ...]:
        """These are all there are now; those that are new."""
        before, self._known = self._known, {one.name: one for one in given}
        return tuple(one for one in given if before.get(one.name) != one)

    def find(self, name: str) -> PushedImage | None:
        """The one of this name, if it was pushed."""
        try:
            return self._known.get(stored_name(name)) if self._known and self._carrier is not None else None
        except StackdError:
            return None

    @asynccontextmanager
    async def archive(self, image: PushedImage) -> AsyncIterator[Path]:
        """Where the archive lies for the time of the block, for one image at a time. Raises StackdError."""
        assert self._carrier is not None
        async with self._turn:
            yield await self._carrier.bring(image.content)
            if not self._is_manager():
                await asyncio.to_thread(self._carrier.store.remove, image.content)
