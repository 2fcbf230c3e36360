"""Pulls and loads images into Docker, when a task needs them or its pull policy requires it."""

from __future__ import annotations

import asyncio
import logging
import os
import tempfile
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from stackd.agent.executor.docker.engine.client import DockerApiClient, DockerApiError, inspect_image_or_none
from stackd.agent.executor.docker.engine.engine import DockerEngine, Lane
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.agent.executor.docker.image_cache import DockerImageCache
from stackd.agent.executor.docker.loaded_pushes import LoadedPushes
from stackd.agent.executor.docker.local_images import DockerLocalImages
from stackd.agent.executor.docker.present_layers import count_present_layers
from stackd.agent.executor.docker.registry_logins import DockerLogins
from stackd.agent.executor.image_cache import ImageCollector
from stackd.agent.executor.pull_policy import ImagePulls, missing_image_fault, unpin_image_digest
from stackd.agent.executor.pushed_images import PushedImages
from stackd.api.agent.images import LocalImagesReport, LocalImagesRequest
from stackd.base.errors import StackdError, TaskFault
from stackd.base.ids import TaskId
from stackd.engine.state.values import PushedImage
from stackd.images.model import ImageSettings, parse_platform
from stackd.spec.stack import ContainerSpec, Mount

log = logging.getLogger(__name__)

RECENT_BUILDS = 16


class DockerImages:
    """The images of one Docker Engine. Pulls use the cluster's `logins`, or else the daemon user's Docker credentials."""

    def __init__(
        self,
        engine: DockerEngine,
        logins: DockerLogins,
        list_file: Path,
        data_id: str,
        owner: Callable[[TaskId], TaskId] = TaskId,
    ) -> None:
        self.logins = logins
        self.pushed = PushedImages()
        self._engine = engine
        self._loads = LoadedPushes(list_file.with_name("loaded.json"))
        self._built: deque[tuple[str, str]] = deque(maxlen=RECENT_BUILDS)
        """The uploaded content and the ID of images that this node has built."""
        self._pulls = ImagePulls(self._start_pull, logins.find)
        self._cache = DockerImageCache(engine, logins, self.pushed, list_file)
        self._local = DockerLocalImages(engine, data_id, owner)
        self._reader_name = f"stackd-image-files-{data_id}"
        """The one container through which files are read. The next read removes one that a killed daemon has left."""
        self._reading = asyncio.Lock()
        self.collector = ImageCollector(self._cache, self._local.keep_only)
        self.added = self._cache.added
        self.adding = self._cache.adding
        self.own_built = self._cache.own_built
        self.abandon_built = self._cache.abandon_built

    @property
    def data_root(self) -> str:
        return self._engine.data_root

    @property
    def image_root(self) -> str:
        return self._engine.image_root

    @property
    def needs_oci_layout(self) -> bool:
        return self._engine.uses_containerd_store

    def expect_built(self, content: str, image_id: str) -> None:
        """Note that the pushed image with this content will be one that Docker has, so that it needs only its name."""
        self._built.append((content, image_id))

    async def remove_old_builds(self) -> None:
        """Remove Docker's copies of the built images that nothing needs, once the leader has said which. Raises StackdError."""
        if self.collector.retained is None:
            return
        removed = await self._cache.remove_old_builds(self.collector.retained)
        if removed.names:
            log.info("removed old built images to make room: images=%s", ",".join(removed.names))

    def _start_pull(self, image: str, platform: str) -> Future[None]:
        async def pull() -> None:
            async with self._cache.adding((image,), is_pushed=False):
                await asyncio.wrap_future(self._engine.pull(image, platform, self.logins.credentials(image)))

        return asyncio.run_coroutine_threadsafe(pull(), asyncio.get_running_loop())

    async def find_settings(self, spec: ContainerSpec, node_id: str) -> ImageSettings | None:
        name = dict(spec.local_ids).get(node_id, spec.image)
        with translate_errors("agent.docker.image"):
            found = await asyncio.wrap_future(
                self._engine.submit(Lane.CONTROL, lambda client: inspect_image_or_none(client, name))
            )
        if found is None:
            return None
        config = found.get("Config") or {}
        return ImageSettings(
            entrypoint=tuple(config.get("Entrypoint") or ()),
            command=tuple(config.get("Cmd") or ()),
            env=tuple(config.get("Env") or ()),
            user=config.get("User") or "",
            working_dir=config.get("WorkingDir") or "",
            volumes=tuple(config.get("Volumes") or ()),
        )

    async def find_files(self, spec: ContainerSpec, node_id: str, path: str) -> dict[str, str] | None:
        image = dict(spec.local_ids).get(node_id, spec.image)

        def read(client: DockerApiClient) -> dict[str, str] | None:
            if inspect_image_or_none(client, image) is None:
                return None
            return client.image_files(self._reader_name, image, spec.platform, path)

        async with self._reading:
            with translate_errors("agent.docker.image"):
                return await asyncio.wrap_future(self._engine.submit(Lane.PULL, read))

    async def read_file(self, spec: ContainerSpec, node_id: str, path: str) -> bytes | None:
        image = dict(spec.local_ids).get(node_id, spec.image)

        def read(client: DockerApiClient) -> bytes | None:
            if inspect_image_or_none(client, image) is None:
                return None
            with client.reader_of(self._reader_name, image, spec.platform) as container:
                return client.read_small_file(container, path)

        async with self._reading:
            with translate_errors("agent.docker.image"):
                return await asyncio.wrap_future(self._engine.submit(Lane.CREATE, read))

    async def find_local(self, request: LocalImagesRequest) -> LocalImagesReport:
        return await self._local.find(request)

    async def with_recorded_image(self, spec: ContainerSpec, node_id: str, unpin_command: str) -> ContainerSpec:
        """Return a spec that names the local image which its release has recorded for this node. A later push to the cluster
        takes precedence. Raises TaskFault.
        """
        image_id = dict(spec.local_ids).get(node_id)
        if image_id is None or self.pushed.find(spec.image) is not None:
            return spec
        return replace(spec, image=await self._local.use(spec.image, image_id, unpin_command))

    async def before_create(self, spec: ContainerSpec) -> None:
        """Fetch a container's image before it is created: load it if a user uploaded it directly to the cluster, or pull it if
        the pull policy requires that.

        Raises TaskFault, also for an unknown pull policy.
        """
        try:
            is_due = self._pulls.is_due(spec)
        except ValueError as error:
            raise TaskFault("agent.docker.unsupported", str(error)) from error
        if (pushed := self.pushed.find(spec.image)) is not None:
            try:
                await self.load_pushed(pushed)
            except StackdError as error:
                raise TaskFault(error.code, error.message, hint=error.hint, retry=error.retry) from error
        elif is_due:
            await self._pulls.pull(spec)

    async def fetch_mounted(self, mount: Mount) -> None:
        """Get the image of a `type: image` mount, which Docker never pulls itself. Raises TaskFault."""
        spec = ContainerSpec(image=mount.source)
        try:
            with translate_errors("agent.docker.image"):
                await self.before_create(spec)
            await self.prefetch(spec)
        except StackdError as error:
            message = f"cannot get the image {mount.source}, which is mounted at {mount.target}: {error.message}"
            raise TaskFault(error.code, message, hint=error.hint, retry=error.retry) from error

    async def prefetch(self, spec: ContainerSpec) -> None:
        with translate_errors("agent.docker.image"):
            if not await asyncio.wrap_future(self._engine.image_id(spec.image)):
                await self._pulls.pull(spec)

    async def load_pushed(self, image: PushedImage) -> None:
        """Load the latest version of an image that a user uploaded directly to the cluster into Docker, unless it is already
        there. Raises StackdError.
        """
        image_id = dict(self._built).get(image.layout or image.content)
        if image_id is not None and not await self.has_pushed(image):
            await self._name_built(image_id, image)
        await self.pushed.load(image, self)

    async def _name_built(self, image_id: str, image: PushedImage) -> None:
        repository, _, tag = image.name.rpartition(":")
        self._cache.own_built(image_id, (image.name,))
        try:
            await asyncio.wrap_future(self._engine.submit(Lane.CONTROL, lambda client: client.tag(image_id, repository, tag)))
        except DockerApiError as error:
            log.info("failed to name a built image, loading it: image=%s reason=%s", image.name, error.message)

    async def has_layers(self, diff_ids: Sequence[str]) -> list[bool]:
        with translate_errors("agent.docker.image"):
            count = await asyncio.wrap_future(self._engine.submit(Lane.PULL, partial(count_present_layers, diff_ids=diff_ids)))
        return [index < count for index in range(len(diff_ids))]

    async def load_archive(self, archive: Path, image: PushedImage) -> None:
        with translate_errors("agent.docker.image"):
            async with self._cache.adding(self.pushed.names_in(image), is_pushed=True):
                await self._load(archive, image.name if image.renamed else "")
        self._loads.record(image, await self._id_of(image))

    async def _load(self, archive: Path, name: str) -> None:
        """Load an archive into Docker. An OCI archive is converted if Docker rejects it, as the classic image store does."""
        try:
            await asyncio.wrap_future(self._engine.load(archive, name))
        except DockerApiError:
            if self._engine.uses_containerd_store:
                raise
            from stackd.images.docker_archive import convert_oci_archive  # lazy: most daemons never need it

            with tempfile.TemporaryFile(dir=archive.parent, buffering=0) as file:
                platform = parse_platform("", os.uname().machine)
                if not await asyncio.to_thread(convert_oci_archive, archive, platform, name, file):
                    raise
                await asyncio.wrap_future(self._engine.load(Path(f"/proc/self/fd/{file.fileno()}")))

    async def has_pushed(self, image: PushedImage) -> bool:
        return self._loads.matches(image, await self._id_of(image))

    async def _id_of(self, image: PushedImage) -> str:
        with translate_errors("agent.docker.image"):
            return await asyncio.wrap_future(self._engine.image_id(image.name))

    async def pull_missing(self, spec: ContainerSpec, missing: DockerApiError, unpin_command: str = "") -> ContainerSpec:
        """Pull a missing image, and return the spec to use. Re-raise `missing` if the pull policy forbids pulling.

        If a pull by digest fails but the tag exists locally, the returned spec uses the tag. With an `unpin_command`, only a
        loaded image stands in: it has no digest, whereas a pulled one is known to be another build.
        """
        if spec.pull_policy == "never" or spec.image.startswith("sha256:"):  # an image ID can't be pulled
            raise missing
        try:
            await self._pulls.pull(spec)
        except (DockerApiError, StackdError) as error:
            tagged = unpin_image_digest(spec)
            if tagged is None or not await asyncio.wrap_future(self._engine.image_id(tagged.image)):
                raise
            if unpin_command and await self._local.has_pulled(tagged.image):
                raise missing_image_fault(tagged.image, error.message, unpin_command) from error
            log.warning("pull failed, using the local image with this tag: image=%s reason=%s", tagged.image, error)
            return tagged
        return spec
