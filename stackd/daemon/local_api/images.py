"""Handlers of the Image service (`api.local_images`), which manages the local image store.

The image modules are imported lazily, because most daemons never need them.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TYPE_CHECKING, BinaryIO, Literal

from stackd.api.local_images import (
    LIST_IMAGES,
    LOAD_IMAGE,
    PRUNE_IMAGES,
    PULL_IMAGE,
    REMOVE_IMAGE,
    SAVE_IMAGE,
    ImageProgress,
    Images,
    ImageView,
    LoadImageRequest,
    PrunedImages,
    PruneImagesRequest,
    PullImageRequest,
    RemoveImageRequest,
    SaveImageRequest,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import rfc3339
from stackd.base.errors import NotFound, Refused, StackdError
from stackd.base.time import SECOND, Instant
from stackd.daemon.executors import PROCESS
from stackd.daemon.roles.base import NO_CLUSTER
from stackd.daemon.state.data_dir import DataDir, NodeMode

if TYPE_CHECKING:
    from stackd.agent.agent import Agent
    from stackd.agent.executor.image_cache import ImageCollector
    from stackd.images.logins import RegistryLogin
    from stackd.images.model import Image
    from stackd.images.store import ImageStore, ProgressCallback, StoredImage


class ImageHandlers:
    """RPC handlers that list, load, pull, save and remove the images of a node that runs tasks without Docker."""

    def __init__(
        self,
        data_dir: DataDir,
        login_for: Callable[[str], RegistryLogin | None],
        collector: Callable[[], ImageCollector | None],
        agent: Callable[[], Agent | None],
    ) -> None:
        """Create the handlers. `login_for` returns the cluster's registry login for an image, if this node has it, and
        `collector` the image collector of the running executor.
        """
        self._data_dir = data_dir
        self._login_for = login_for
        self._collector = collector
        self._agent = agent

    @handles(LIST_IMAGES)
    async def list(self, request: Empty, caller: Caller) -> Images:
        return Images(items=tuple(map(_view, await asyncio.to_thread(self._store().list_images))))

    @handles(LOAD_IMAGE)
    async def load(self, request: LoadImageRequest, caller: Caller) -> AsyncIterator[ImageProgress]:
        from stackd.images import archive
        from stackd.images.model import parse_platform

        store = self._store()

        def work(report: ProgressCallback) -> tuple[Image, ...]:
            with _open_archive(request.file) as file:
                return archive.load(store, file, parse_platform("", os.uname().machine), request.name, report)

        async for progress in _run_with_progress(store, work):
            yield progress

    @handles(PULL_IMAGE)
    async def pull(self, request: PullImageRequest, caller: Caller) -> AsyncIterator[ImageProgress]:
        from stackd.images import registry
        from stackd.images.model import parse_platform

        store, platform = self._store(), parse_platform("", os.uname().machine)
        login = self._login_for(request.image)

        def work(report: ProgressCallback) -> tuple[Image, ...]:
            try:
                return (registry.pull(store, request.image, platform, report, login=login),)
            except StackdError as error:
                if error.code != "image.registry.denied" or login is not None or self._data_dir.mode is not NodeMode.WORKER:
                    raise
                hint = (
                    "run `docker login` on this node; a worker only has the cluster's login while its tasks use that registry"
                )
                raise StackdError(error.code, error.message, hint=hint) from error

        async for progress in _run_with_progress(store, work):
            yield progress

    @handles(SAVE_IMAGE)
    async def save(self, request: SaveImageRequest, caller: Caller) -> AsyncIterator[ImageProgress]:
        """Save an image to an archive. Raises NotFound("image.unknown")."""
        from stackd.images.export import save

        store = self._store()

        def work(report: ProgressCallback) -> tuple[Image, ...]:
            image = store.find(request.image)
            if image is None:
                hint = "run `stackd image ls` to list the images"
                raise NotFound("image.unknown", f'image "{request.image}" not found on this node', hint=hint)
            with _open_archive(request.file, "wb") as file:
                save(store, image, file, report)
            return (image,)

        async for progress in _run_with_progress(store, work):
            yield progress

    @handles(REMOVE_IMAGE)
    async def remove(self, request: RemoveImageRequest, caller: Caller) -> ImageView:
        image = await asyncio.to_thread(self._store().remove, request.image)
        return ImageView(name=image.name, id=image.id, digest=image.digest, platform=image.platform, loaded=image.is_loaded)

    @handles(PRUNE_IMAGES)
    async def prune(self, request: PruneImagesRequest, caller: Caller) -> PrunedImages:
        """Remove unused images, on Docker only those that stackd has added. On a filling disk, ended tasks' layers go first."""
        identity, collector, agent = self._data_dir.saved_identity, self._collector(), self._agent()
        if identity is not None and identity.executor != PROCESS and collector is not None and not request.loaded:
            layers = await agent.remove_layers() if agent is not None else 0
            collected = await collector.collect(0.0, last_copies=True)
            return PrunedImages(images=collected.names, freed_bytes=layers + collected.freed_bytes)
        store = await asyncio.to_thread(self._store)
        layers = await agent.remove_layers() if agent is not None else 0
        images, freed = await asyncio.to_thread(store.prune, loaded=request.loaded)
        return PrunedImages(images=tuple(image.name for image in images), freed_bytes=layers + freed)

    def _store(self) -> ImageStore:
        """Return the node's own image store. Raises Refused with daemon.no_cluster, image.engine (Docker manages this node's
        images) or image.needs_root.
        """
        identity = self._data_dir.saved_identity
        if identity is None:
            raise NO_CLUSTER.with_traceback(None)
        if identity.executor != PROCESS:
            hint = "use `docker image` to manage this node's images"
            raise Refused("image.engine", "this node's images are managed by its Docker Engine", hint=hint)
        from stackd.agent.executor.process.images import open_image_store
        from stackd.agent.executor.process.plan.rootless import image_support_error

        directory = self._data_dir.path / PROCESS
        if problem := image_support_error(directory):
            text = f"cannot run images without root on this host: {problem}"
            raise Refused("image.needs_root", text, hint="run the daemon as root, or use Docker")
        return open_image_store(directory)


def _open_archive(path: str, mode: Literal["rb", "wb"] = "rb") -> BinaryIO:
    try:
        return open(path, mode)
    except OSError as error:
        raise StackdError("image.archive.bad", f"the daemon cannot open the archive: {error.strerror}") from error


async def _run_with_progress(
    store: ImageStore, work: Callable[[ProgressCallback], Iterable[Image]]
) -> AsyncIterator[ImageProgress]:
    """Run a slow image operation in a thread, and yield its progress followed by the resulting images. The operation continues
    if the client disconnects.
    """
    loop, messages = asyncio.get_running_loop(), asyncio.Queue[str | None]()

    def report(text: str | None) -> None:
        loop.call_soon_threadsafe(messages.put_nowait, text)

    def run() -> set[str]:
        try:
            return {image.name for image in work(report)}
        finally:
            report(None)

    working = asyncio.ensure_future(asyncio.to_thread(run))
    working.add_done_callback(lambda done: done.cancelled() or done.exception())  # retrieve it even if the client left
    while (text := await messages.get()) is not None:
        yield ImageProgress(message=text)
    names = await working
    for kept in await asyncio.to_thread(store.list_images):
        if kept.image.name in names:
            yield ImageProgress(image=_view(kept))


def _view(kept: StoredImage) -> ImageView:
    return ImageView(
        name=kept.image.name,
        id=kept.image.id,
        digest=kept.image.digest,
        platform=kept.image.platform,
        size_bytes=kept.size_bytes,
        loaded=kept.image.is_loaded,
        from_cluster=kept.image.from_cluster,
        used_by=kept.used_by,
        ended=kept.exited_tasks,
        used_at=rfc3339(Instant(round(kept.used_at * SECOND))),
    )
