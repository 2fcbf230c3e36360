"""Pulls and loads images into Docker, when a task needs them or its pull policy requires it."""

from __future__ import annotations

import asyncio
import logging

from stackd.agent.executor.docker.engine.client import EngineRefused
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.errors import faults
from stackd.agent.executor.docker.registry_logins import EngineLogins
from stackd.agent.executor.pull_policy import Pulls, by_tag
from stackd.agent.executor.pushed_images import PushedImages
from stackd.base.errors import StackdError, TaskFault
from stackd.engine.state.values import PushedImage
from stackd.spec.stack import ContainerSpec

log = logging.getLogger(__name__)


class Images:
    """The images of one Docker Engine. Pulls use the cluster's `logins`, or else the daemon user's Docker credentials."""

    def __init__(self, engine: DockerEngine, logins: EngineLogins) -> None:
        self.logins = logins
        self.pushed = PushedImages()
        self._engine = engine
        self._loaded: set[str] = set()
        """Name and content digest of each archive that this daemon has loaded. Some Docker versions report a different image ID
        than the archive has.
        """
        self._pulls = Pulls(lambda image, platform: engine.pull(image, platform, logins.credentials(image)))

    async def before_create(self, spec: ContainerSpec) -> None:
        """Load the image if it was pushed to the cluster, or pull it if the pull policy requires that.

        Raises TaskFault, also for an unknown pull policy.
        """
        try:
            is_due = self._pulls.is_due(spec)
        except ValueError as error:
            raise TaskFault("agent.docker.unsupported", str(error)) from error
        if (pushed := self.pushed.find(spec.image)) is not None:
            try:
                await self.take(pushed)
            except StackdError as error:
                raise TaskFault(error.code, error.message, hint=error.hint, retry=error.retry) from error
        elif is_due:
            await self._pulls.pull(spec)

    async def take(self, image: PushedImage) -> None:
        """Load the latest pushed version of an image into Docker, unless it is already there. Raises StackdError."""
        with faults("agent.docker.image"):
            if await self._has(image):
                return
            async with self.pushed.archive(image) as archive:
                if not await self._has(image):
                    await asyncio.wrap_future(self._engine.load(archive, image.name if image.renamed else ""))
                    self._loaded.add(f"{image.name} {image.content}")

    async def _has(self, image: PushedImage) -> bool:
        id = await asyncio.wrap_future(self._engine.image_id(image.name))
        return bool(id) and (id.removeprefix("sha256:") in image.ids or f"{image.name} {image.content}" in self._loaded)

    async def when_missing(self, spec: ContainerSpec, missing: EngineRefused) -> ContainerSpec:
        """Pull a missing image, and return the spec to use. Re-raise `missing` if the pull policy forbids pulling.

        If a pull by digest fails but the tag exists locally, the returned spec uses the tag.
        """
        if spec.pull_policy == "never" or spec.image.startswith("sha256:"):  # an image ID can't be pulled
            raise missing
        try:
            await self._pulls.pull(spec)
        except (EngineRefused, StackdError) as error:
            written = by_tag(spec)
            if written is None or not await asyncio.wrap_future(self._engine.image_id(written.image)):
                raise
            log.warning("pull failed, using the local image with this tag: image=%s reason=%s", written.image, error)
            return written
        return spec
