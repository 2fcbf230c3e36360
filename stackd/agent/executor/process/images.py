"""The images of process tasks: pulled when a task needs one, kept for as long as a task has it, and for a while after that."""

from __future__ import annotations

import asyncio
import logging
import os
from concurrent.futures import Future
from pathlib import Path

from stackd.agent.executor.process.plan.rootless import may_isolate, trouble_with_images
from stackd.agent.executor.pull_policy import Pulls, by_tag
from stackd.agent.executor.pushed_images import PushedImages
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.engine.state.values import PushedImage
from stackd.images.logins import Logins
from stackd.images.model import Image, platform_of
from stackd.images.store import ImageStore
from stackd.spec.stack import ContainerSpec
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

UNUSED_SECONDS = 7 * 86_400.0
"""How long an image is kept that no task uses and that can be pulled again: a rollback to last week's finds it."""


def store_in(state_dir: Path) -> ImageStore:
    """The store of the executor whose state is in this directory."""
    return ImageStore(state_dir / "images", state_dir / "tasks", has_users=may_isolate())


class Images:
    """What the node has, for its executor."""

    def __init__(self, state_dir: Path) -> None:
        self._place = state_dir
        self.store = store_in(state_dir)
        self.logins = Logins()
        self.pushed = PushedImages()
        self._pulls = Pulls(self._start)

    async def get(self, container: ContainerSpec) -> Image:
        """The image of a task, pulled if it's missing or its policy asks for that. Raises TaskFault."""
        try:
            image = await asyncio.to_thread(self.store.find, container.image)
            is_due = self._pulls.is_due(container)
            if (pushed := self.pushed.find(container.image)) is not None:
                image = await self._load(pushed)
            elif is_due or (image is None and _may_be_pulled(container)):
                image = await self._pulled(container)
        except ValueError as error:
            raise TaskFault("agent.process.unsupported", str(error)) from error
        except StackdError as error:
            raise TaskFault(error.code, error.message, hint=error.hint, retry=error.retry) from error
        if image is None:
            text = f"this node has no image {container.image}, and may not pull it"
            raise TaskFault("agent.process.image", text, hint="`stackd image load` brings it there")
        return image

    async def _pulled(self, container: ContainerSpec) -> Image | None:
        """What there is after a pull. Where that fails, what is here under the tag that people wrote. Raises StackdError."""
        try:
            await self._pulls.pull(container)
        except StackdError as error:
            written = by_tag(container)
            image = await asyncio.to_thread(self.store.find, written.image) if written is not None else None
            if image is None:
                raise
            log.warning("runs what is here under the tag: image=%s reason=%s", image.name, error.message)
            return image
        return await asyncio.to_thread(self.store.find, container.image)

    async def take(self, pushed: PushedImage) -> None:
        """Have an image ahead of the tasks that need it, where tasks can run images. Raises StackdError."""
        if not await asyncio.to_thread(trouble_with_images, self._place):
            await self._load(pushed)

    async def _load(self, pushed: PushedImage) -> Image | None:
        """The image as it was last pushed."""
        image = await asyncio.to_thread(self.store.find, pushed.name)
        if image is not None and image.id in pushed.ids:
            return image
        async with self.pushed.archive(pushed) as archive:
            image = await asyncio.to_thread(self.store.find, pushed.name)
            if image is None or image.id not in pushed.ids:  # else another task has had it loaded meanwhile
                await asyncio.to_thread(self._load_from, archive, pushed)
        return await asyncio.to_thread(self.store.find, pushed.name)

    def _load_from(self, archive: Path, pushed: PushedImage) -> None:
        from stackd.images.archive import load  # most daemons never need it

        here, name = platform_of("", os.uname().machine), pushed.name if pushed.renamed else ""
        with open(archive, "rb") as file:
            load(self.store, file, here, name, lambda text: log.info("loading %s", text), lasting=False)

    def claim(self, image: Image, directory: Path, task: str) -> None:
        """Let a task have an image for as long as its directory is there. Raises TaskFault if it has just been removed."""
        try:
            self.store.claim(image, directory, task)
        except StackdError as error:
            raise TaskFault(error.code, error.message, hint=error.hint, retry=Retry.LATER) from error

    def claimed(self, directory: Path) -> Image | None:
        """The image that a task has."""
        return self.store.claimed(directory)

    def _start(self, name: str, platform: str) -> Future[None]:
        """Pull in a thread of its own, for which a daemon that ends doesn't wait."""

        def run_pull() -> None:
            from stackd.images.registry import pull  # most daemons never need it

            wanted = platform_of(platform, os.uname().machine)
            pull(self.store, name, wanted, lambda text: log.info("pulling %s", text), login=self.logins.find(name))
            self.store.prune(unused_seconds=UNUSED_SECONDS)

        return run_detached(run_pull, f"pull {name}")


def _may_be_pulled(container: ContainerSpec) -> bool:
    return container.pull_policy != "never" and not container.image.startswith("sha256:")  # an id is no name in a registry
