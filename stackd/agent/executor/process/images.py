"""The container images of tasks that run without Docker. They are pulled on demand, and pruned after they have been unused for
some time.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Sequence, Set
from concurrent.futures import Future
from functools import partial
from pathlib import Path

from stackd.agent.executor.image_cache import ImageCollector
from stackd.agent.executor.process.image_cache import ProcessImageCache
from stackd.agent.executor.process.plan.rootless import image_support_error, may_isolate
from stackd.agent.executor.pull_policy import ImagePulls, gone_build_fault, missing_image_fault, unpin_image_digest
from stackd.agent.executor.pushed_images import PushedImages
from stackd.api.agent.images import LocalImage, LocalImagesReport, LocalImagesRequest
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.engine.state.values import PushedImage
from stackd.images.file_digests import digests_in_layers, read_in_layers
from stackd.images.logins import RegistryLogins
from stackd.images.model import Image, ImageSettings, parse_platform
from stackd.images.store import ImageStore
from stackd.spec.stack import ContainerSpec
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)


def open_image_store(state_dir: Path) -> ImageStore:
    """Return the store of container images for tasks that run without Docker, which is under `state_dir`."""
    return ImageStore(state_dir / "images", state_dir / "tasks", has_users=may_isolate())


class ProcessImages:
    """Pulls, loads and tracks the container images of tasks that run without Docker."""

    def __init__(self, state_dir: Path) -> None:
        self._state_dir = state_dir
        self.store = open_image_store(state_dir)
        self.logins = RegistryLogins()
        self.pushed = PushedImages()
        self._pulls = ImagePulls(self._start_pull, self.logins.find)
        self.collector = ImageCollector(ProcessImageCache(self.store, self.logins, self.pushed), self._keep_only)

    async def get(self, container: ContainerSpec, node_id: str = "", unpin_command: str = "") -> Image:
        """Return a task's image, pulling it if it is missing or the pull policy requires it.

        Raises TaskFault, also if there is an `unpin_command` and only another build than the recorded one is at hand.
        """
        try:
            image = await asyncio.to_thread(self._find, container, node_id)
            recorded = dict(container.local_ids).get(node_id)
            is_due = self._pulls.is_due(container)
            if (pushed := self.pushed.find(container.image)) is not None:
                image = await self._load(pushed)
            elif unpin_command and recorded is not None and (image is None or f"sha256:{image.id}" != recorded):
                raise gone_build_fault(container.image, recorded, unpin_command)
            elif is_due or (image is None and _may_be_pulled(container)):
                image = await self._pull(container, unpin_command)
        except ValueError as error:
            raise TaskFault("agent.process.unsupported", str(error)) from error
        except StackdError as error:
            raise TaskFault(error.code, error.message, hint=error.hint, retry=error.retry, subject=error.subject) from error
        if image is None:
            text = f"this node has no image {container.image}, and pulling it is not allowed"
            raise TaskFault("agent.process.image", text, hint="run `stackd image load` on the node to import the image")
        return image

    def _find(self, container: ContainerSpec, node_id: str) -> Image | None:
        """Return the local image that the release has recorded for this node, or else the one with the spec's name."""
        if (image_id := dict(container.local_ids).get(node_id)) is not None:
            if (recorded := self.store.keep(image_id.removeprefix("sha256:"))) is not None:
                return recorded
            log.warning(
                "the recorded image is gone, looking for the local image with this tag: image=%s id=%s",
                container.image,
                image_id,
            )
        return self.store.find(container.image)

    async def _keep_only(self, image_ids: Set[str]) -> None:
        await asyncio.to_thread(self.store.keep_only, {image_id.removeprefix("sha256:") for image_id in image_ids})

    async def find_settings(self, container: ContainerSpec, node_id: str) -> ImageSettings | None:
        image = await asyncio.to_thread(self._find, container, node_id)
        return None if image is None else image.settings

    async def find_files(self, container: ContainerSpec, node_id: str, path: str) -> dict[str, str] | None:
        image = await asyncio.to_thread(self._find, container, node_id)
        if image is None:
            return None
        read = partial(digests_in_layers, self.store.layer_dirs(image), path)
        return await asyncio.wrap_future(run_detached(read, "image files"))

    async def read_file(self, container: ContainerSpec, node_id: str, path: str) -> bytes | None:
        image = await asyncio.to_thread(self._find, container, node_id)
        if image is None:
            return None
        return await asyncio.to_thread(read_in_layers, self.store.layer_dirs(image), path)

    async def find_local(self, request: LocalImagesRequest) -> LocalImagesReport:
        def read() -> LocalImagesReport:
            tagged = {tag: self.store.find(tag) for tag in request.tags}
            claimed = {task: self.claimed(self._state_dir / "tasks" / task) for task in request.tasks}
            return LocalImagesReport(
                images=tuple(
                    LocalImage(tag=tag, id=f"sha256:{image.id}", is_pulled=image.is_pulled)
                    for tag, image in tagged.items()
                    if image
                ),
                task_images=tuple((task, f"sha256:{image.id}") for task, image in claimed.items() if image),
            )

        return await asyncio.to_thread(read)

    async def _pull(self, container: ContainerSpec, unpin_command: str) -> Image | None:
        """Pull an image and return it. If the pull fails, fall back to the local image with the spec's tag. Raises
        StackdError.
        """
        try:
            await self._pulls.pull(container)
        except StackdError as error:
            written = unpin_image_digest(container)
            image = await asyncio.to_thread(self.store.find, written.image) if written is not None else None
            if image is None:
                raise
            if unpin_command and image.is_pulled:  # a loaded image has no digest to compare
                recorded = await asyncio.to_thread(self.store.find, container.image)
                if recorded is None:
                    raise missing_image_fault(image.name, error.message, unpin_command) from error
                return recorded
            log.warning("pull failed, using the local image with the same tag: image=%s reason=%s", image.name, error.message)
            return image
        return await asyncio.to_thread(self.store.find, container.image)

    async def prefetch(self, container: ContainerSpec) -> None:
        if not await asyncio.to_thread(image_support_error, self._state_dir):
            await self.get(container)

    async def load_pushed(self, pushed: PushedImage) -> None:
        """Import an image that a user uploaded directly to the cluster before any task needs it, if this node can run images.
        Raises StackdError.
        """
        if not await asyncio.to_thread(image_support_error, self._state_dir):
            await self._load(pushed)

    async def _load(self, pushed: PushedImage) -> Image | None:
        """Return the latest version of an image that a user uploaded directly to the cluster, downloading it into the local
        image store if necessary.
        """
        await self.pushed.load(pushed, self)
        return await asyncio.to_thread(self.store.find, pushed.name)

    @property
    def needs_oci_layout(self) -> bool:
        return False

    async def has_pushed(self, pushed: PushedImage) -> bool:
        image = await asyncio.to_thread(self.store.find, pushed.name)
        return image is not None and image.id in pushed.ids

    async def has_layers(self, diff_ids: Sequence[str]) -> list[bool]:
        present = await asyncio.to_thread(self.store.list_layers)
        return [diff_id.removeprefix("sha256:") in present for diff_id in diff_ids]

    async def load_archive(self, archive: Path, pushed: PushedImage) -> None:
        await asyncio.to_thread(self._load_from, archive, pushed)

    def _load_from(self, archive: Path, pushed: PushedImage) -> None:
        from stackd.images.archive import load  # lazy import: most daemons never need it

        here, name = parse_platform("", os.uname().machine), pushed.name if pushed.renamed else ""
        with open(archive, "rb") as file:
            load(self.store, file, here, name, lambda text: log.info("loading %s", text), from_cluster=True)

    def claim(self, image: Image, directory: Path, task: str) -> None:
        """Protect an image from pruning for as long as the task's state `directory` exists. Raises TaskFault if the image was
        just removed.
        """
        try:
            self.store.claim(image, directory, task)
        except StackdError as error:
            raise TaskFault(error.code, error.message, hint=error.hint, retry=Retry.LATER) from error

    def claimed(self, directory: Path) -> Image | None:
        """Return the image used by the task in `directory`, or None."""
        return self.store.claimed_image(directory)

    def _start_pull(self, name: str, platform: str) -> Future[None]:
        """Start an image pull in a daemon thread, which doesn't delay shutdown."""

        def run_pull() -> None:
            from stackd.images.registry import pull  # lazy import: most daemons never need it

            wanted = parse_platform(platform, os.uname().machine)
            pull(self.store, name, wanted, lambda text: log.info("pulling %s", text), login=self.logins.find(name))

        return run_detached(run_pull, f"pull {name}")


def _may_be_pulled(container: ContainerSpec) -> bool:
    return container.pull_policy != "never" and not container.image.startswith("sha256:")  # an ID cannot be pulled
