"""Resolution of image tags to digests, which the leader does by querying registries. An image that was built or loaded on this
node is treated as local, and isn't looked up.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import BlobDigest
from stackd.base.truncation import truncate_middle
from stackd.daemon.engine_proxy import EngineProxy
from stackd.daemon.executors import DOCKER, PROCESS
from stackd.daemon.state.data_dir import DataDir
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.engine.state.view import View
from stackd.images.logins import RegistryLogin
from stackd.images.reference import has_repository_of, is_official, parse_reference
from stackd.images.rejected_login import NODE_CREDENTIALS, RejectedLoginError
from stackd.manager.deploy.image_tags import REGISTRY_TIMEOUT_SECONDS
from stackd.manager.images.registry_logins import login_for
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

DISABLE_VARIABLE = "STACKD_RESOLVE_IMAGE"
"""Environment variable that disables registry lookups when set to `never`."""

MAX_MESSAGE_LENGTH = 300

_CONTAINERD_STORE = ["driver-type", "io.containerd.snapshotter.v1"]
"""The entry in the `DriverStatus` of a Docker Engine that uses the containerd image store."""


def are_lookups_disabled() -> bool:
    """Return True if this daemon must leave all tags unresolved."""
    return os.environ.get(DISABLE_VARIABLE) == "never"


class RegistryTagLookup:
    """Resolves image tags to digests. Nothing is cached, because a tag may just have been pushed.
    `open_blob` decrypts the registry logins stored in `view`.
    """

    def __init__(self, data_dir: DataDir, view: Callable[[], View], open_blob: Callable[[bytes, BlobDigest], bytes]) -> None:
        self._data_dir = data_dir
        self._view = view
        self._open_blob = open_blob

    async def resolve(self, image: str) -> TagLookup:
        """Look up an image's tag. A failure is returned, not raised."""
        if are_lookups_disabled():
            return TagLookup(image=image)
        try:
            if await self._is_local_image(image):
                return TagLookup(image=image, is_local=True)
            return TagLookup(image=image, digest=await self._registry_digest(image))
        except StackdError as error:
            log.info("failed to resolve image digest: image=%s code=%s reason=%s", image, error.code, error.message)
            return TagLookup(
                image=image,
                code=error.code,
                message=truncate_middle(error.message, MAX_MESSAGE_LENGTH),
                has_broken_credentials=error.subject == NODE_CREDENTIALS,
            )

    async def _registry_digest(self, image: str) -> str:
        return await _query_registry(image, login_for(self._view(), image, self._open_blob))

    async def _is_local_image(self, image: str) -> bool:
        """Return True if this node has an image with that name that was never in its registry. Raises StackdError."""
        identity = self._data_dir.saved_identity
        if identity is None:
            return False
        if identity.executor == DOCKER:
            return await self._is_local_in_docker(EngineProxy(identity.docker_host), image)
        return await asyncio.to_thread(_is_loaded, self._data_dir.path / PROCESS, image)

    async def _is_local_in_docker(self, engine: EngineProxy, image: str) -> bool:
        """Return True if Docker Engine has an image with that name that was built, loaded or tagged there.

        The classic image store gives an image a digest only for the repositories that it was pulled from or pushed to. The
        containerd store gives it one for each name, and only recent versions record pulls, so the registry is asked whether it
        knows that digest. Docker Hub denies access to a name that it lacks, so a denial counts as no, unless the image may
        have been pulled from a private repository.
        """
        try:
            inspected = await engine.get(f"/images/{quote(image, safe='/:')}/json")
            if not has_repository_of(image, inspected.get("RepoDigests") or ()):
                return True
            if _CONTAINERD_STORE not in ((await engine.get("/info")).get("DriverStatus") or ()):
                return False
        except Unavailable:
            return False
        pulls = (inspected.get("Identity") or {}).get("Pull") or ()
        if has_repository_of(image, (pull.get("Repository", "") for pull in pulls)):
            return False
        try:
            await self._registry_digest(f"{image}@{inspected['Id']}")  # in this store, the ID is the digest
        except RejectedLoginError:
            raise
        except StackdError as error:
            may_be_private = not (inspected.get("Identity") or is_official(parse_reference(image)))
            is_unknown_name = error.code == "image.registry.denied" and not may_be_private
            if error.code != "image.registry.missing" and not is_unknown_name:
                raise
            log.info("using the local image, because the registry doesn't have its digest: image=%s", image)
            return True
        return False


def _is_loaded(directory: Path, image: str) -> bool:
    from stackd.agent.executor.process.images import open_image_store

    found = open_image_store(directory).find(image) if directory.is_dir() else None
    return found is not None and not found.is_pulled


async def _query_registry(image: str, login: RegistryLogin | None) -> str:
    """Query the registry for the image's digest, in a thread that doesn't delay the daemon's exit. Raises StackdError."""

    def query() -> str:
        from stackd.images.registry import resolve_digest  # imported lazily: most daemons never need it

        try:
            return resolve_digest(image, login, REGISTRY_TIMEOUT_SECONDS)
        except StackdError:
            raise
        except Exception as error:  # an unexpected error in the HTTP libraries must not block a deploy
            raise StackdError("image.registry.unreachable", f"cannot query the registry for {image}: {error!r}") from error

    return await asyncio.wrap_future(run_detached(query, name=f"tag of {image}"))
