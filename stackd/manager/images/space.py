"""Frees the managers' disks: deletes the files of removed images at once, and lets old builds make way (design/builds).

Only the leader starts a deletion. A manager that replays or lags behind the log doesn't know which layers are needed.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress

from stackd.api.content import FREE_CONTENTS, ContentRoom, FreeContentsRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, StackdError
from stackd.base.ids import NodeId
from stackd.content.layout import IMAGE_PREFIXES, LAYER_PREFIX, stored_layout
from stackd.content.store import ContentStore
from stackd.engine.admit.inputs import SetImages
from stackd.engine.state.images.built_images import images_for_room
from stackd.engine.state.images.pushed_images import pushed_images
from stackd.engine.state.model import Cluster
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import SYSTEM, PushedImage
from stackd.manager.core.controller import Controller
from stackd.manager.core.peers import ManagerPeers
from stackd.manager.core.writer import Writer
from stackd.manager.images.references import needed_contents
from stackd.manager.images.retention import DEBOUNCE_SECONDS, INTERVAL_SECONDS, retained_images
from stackd.manager.images.space_plan import SHORT_PERCENT, Need, images_to_drop, need_at_rest, need_to_store

log = logging.getLogger(__name__)

ANSWER_SECONDS = 10.0
"""Time for another manager to delete its files. One that misses the request deletes them within about an hour."""

Free = Callable[[str, FreeContentsRequest], Awaitable[ContentRoom]]
"""Calls `FREE_CONTENTS` on the manager at an address."""


class ImageSpace:
    """The disk space of pushed images. Any manager answers `free`; the other methods are for the leader."""

    def __init__(self, store: ContentStore, writer: Writer, managers: ManagerPeers, free: Free) -> None:
        self._store = store
        self._writer = writer
        self._managers = managers
        self._free_at = free
        self._making_room = asyncio.Lock()

    async def reconcile(self) -> None:
        """Make room on each manager that reports a short disk."""
        await asyncio.sleep(DEBOUNCE_SECONDS)
        for node in self._all_managers():
            status = self._writer.view.node_statuses.get(node)
            if status is not None and any(disk.percent > SHORT_PERCENT for disk in status.description.disks):
                await self.make_room(node, need_at_rest)

    async def make_room_for(self, sizes: Mapping[str, int], node: NodeId | None = None) -> bool:
        """Make room for the content with these digests and sizes, by default on this manager. Return True if any was made."""
        return await self.make_room(node or self._managers.me, need_to_store, sizes)

    async def make_room(
        self, node: NodeId, need_of: Callable[[ContentRoom], Need], incoming: Mapping[str, int] | None = None
    ) -> bool:
        """Free what a manager's disk lacks, and return True if it has more room now. Raises the errors of a write."""
        async with self._making_room:
            room = await self._ask(node, FreeContentsRequest(index=self._writer.applied.index, incoming=dict(incoming or {})))
            if room is None:
                return False
            dropped = await self._choose(need_of(room))
            if dropped:
                names = tuple(image.name for image in dropped)
                await self._writer.execute(SetImages(removed=names, principal=SYSTEM, makes_room=True))
                await self.free_everywhere(dropped)
            return bool(dropped) or room.has_freed

    async def _choose(self, need: Need) -> list[PushedImage]:
        if need.wanted_bytes <= 0:
            return []
        files = await self._files_of_images()
        view = self._writer.view
        spare = images_for_room(view, set(retained_images(view)))
        names = images_to_drop(need, spare, files, self._store.claims.digests())
        return [image for image in pushed_images(view) if image.name in names]

    async def free_everywhere(self, removed: Iterable[PushedImage]) -> None:
        """Delete the files of images that were just removed, on every manager that answers."""
        archives = tuple(image.content for image in removed if not image.layout)
        request = FreeContentsRequest(index=self._writer.applied.index, archives=archives)
        await asyncio.gather(*(self._ask(node, request) for node in self._all_managers()))

    def _all_managers(self) -> list[NodeId]:
        me = self._managers.me
        others = (node.id for node in self._writer.view.nodes.values() if node.id != me)
        return [me, *(node for node in others if self._managers.address_of(node) is not None)]

    async def _ask(self, node: NodeId, request: FreeContentsRequest) -> ContentRoom | None:
        """Return a node's room after it has deleted what it can, or None if it is no manager, or away."""
        try:
            if node == self._managers.me:
                return await self._free(request)
            if (address := self._managers.address_of(node)) is not None:
                return await asyncio.wait_for(self._free_at(str(address), request), ANSWER_SECONDS)
        except (StackdError, OSError) as error:
            log.warning("failed to delete the files of removed images: node=%s reason=%r", node, error)
        return None

    @handles(FREE_CONTENTS)
    async def free(self, request: FreeContentsRequest, caller: Caller) -> ContentRoom:
        await self._writer.applied.wait_for(request.index)  # the caller's timeout ends this
        return await self._free(request)

    async def _free(self, request: FreeContentsRequest) -> ContentRoom:
        store = self._store
        found = await asyncio.to_thread(store.find_starting_with, IMAGE_PREFIXES)
        files = await self._files_of_images()
        # Nothing is awaited from here until the files are out of the store, so no new claim or image can count on them.
        kept = needed_contents(self._writer.view).union(store.claims.digests(), *files.values())
        discarded = store.discard(found.union(request.archives) - kept)
        for path in discarded:
            await asyncio.to_thread(path.unlink, missing_ok=True)
        disk = await asyncio.to_thread(store.measure_disk)
        return ContentRoom(
            disk_bytes=disk.total,
            used_bytes=disk.used,
            free_bytes=disk.free,
            missing_bytes=await asyncio.to_thread(store.missing_bytes, request.incoming),
            has_freed=bool(discarded),
        )

    async def _files_of_images(self) -> dict[str, dict[str, int]]:
        """Return the sizes of the files of each image that the cluster has now. Raises if a layout can't be read."""
        while True:
            images = pushed_images(self._writer.view)
            files = await asyncio.to_thread(_read_files, self._store, images)
            if images == pushed_images(self._writer.view):
                return files


def space_controller(space: Callable[[], ImageSpace]) -> Controller:
    """Return the controller that keeps room on the managers' disks. `space` is called once it runs."""
    return Controller("image-space", lambda: space().reconcile(), (Cluster, NodeStatus), INTERVAL_SECONDS)


def _read_files(store: ContentStore, images: Iterable[PushedImage]) -> dict[str, dict[str, int]]:
    files: dict[str, dict[str, int]] = {}
    for image in images:
        if not image.layout:
            files[image.name] = {image.content: image.size_bytes}
            continue
        files[image.name] = {}
        with suppress(NotFound):  # it is lost, or its layers will be fetched after it
            layers = stored_layout(store, image.layout).layers
            files[image.name] = {layer.digest: len(LAYER_PREFIX) + layer.size_bytes for layer in layers}
    return files
