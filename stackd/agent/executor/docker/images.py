"""The images of an engine: pulled when a task needs them, or when its policy says so."""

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
    """The pulls of one engine, with the cluster's `logins` or those of the user who runs the daemon."""

    def __init__(self, engine: DockerEngine, logins: EngineLogins) -> None:
        self.logins = logins
        self.pushed = PushedImages()
        self._engine = engine
        self._loaded: set[str] = set()
        """Names and contents of what this daemon has loaded: not every engine says by which id an archive knows an image."""
        self._pulls = Pulls(lambda image, platform: engine.pull(image, platform, logins.credentials(image)))

    async def before_create(self, spec: ContainerSpec) -> None:
        """Pull the image if its policy asks for that though it may be there, or have it as it was pushed to the cluster. Raises
        TaskFault, also for a policy nobody knows."""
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
        """Have an image as it was last pushed. Raises StackdError and EngineRefused."""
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
        """Pull the image, which the engine doesn't have; the spec with the name under which there is one then. Raises `missing`
        again if the policy forbids that."""
        if spec.pull_policy == "never" or spec.image.startswith("sha256:"):  # an id is no name in a registry
            raise missing
        try:
            await self._pulls.pull(spec)
        except (EngineRefused, StackdError) as error:
            written = by_tag(spec)
            if written is None or not await asyncio.wrap_future(self._engine.image_id(written.image)):
                raise
            log.warning("runs what is here under the tag: image=%s reason=%s", written.image, error)
            return written
        return spec
