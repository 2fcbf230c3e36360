"""Resolution of image tags to digests, which the leader does by querying registries. An image that was built or loaded on this
node is treated as local, and isn't looked up.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import BlobDigest
from stackd.daemon.engine_proxy import EngineProxy
from stackd.daemon.executors import DOCKER, PROCESS
from stackd.daemon.state.data_dir import DataDir
from stackd.engine.state.view import View
from stackd.images.logins import RegistryLogin, registry_of
from stackd.manager.images.registry_logins import login_for
from stackd.util.threads import run_detached

log = logging.getLogger(__name__)

DISABLE_VARIABLE = "STACKD_RESOLVE_IMAGE"
"""Environment variable that disables registry lookups when set to `never`."""

CACHE_SECONDS = 60.0
"""Cache lifetime of a resolved digest. One commit may change many services that use the same image."""

UNREACHABLE_SECONDS = 300.0
"""Time for which an unreachable registry is skipped."""

REGISTRY_TIMEOUT_SECONDS = 4.0


class RegistryTagLookup:
    """Resolves image tags to digests, with a cache. `open_blob` decrypts the registry logins stored in `view`."""

    def __init__(self, data_dir: DataDir, view: Callable[[], View], open_blob: Callable[[bytes, BlobDigest], bytes]) -> None:
        self._data_dir = data_dir
        self._view = view
        self._open_blob = open_blob
        self._cache: dict[str, tuple[str, float]] = {}
        self._unreachable_until: dict[str, float] = {}

    async def resolve(self, image: str) -> str:
        """Return the image's digest, or "" if it can't be resolved."""
        now, registry = time.monotonic(), registry_of(image)
        digest, until = self._cache.get(image, ("", 0.0))
        if now < until:
            return digest
        if os.environ.get(DISABLE_VARIABLE) == "never" or now < self._unreachable_until.get(registry, 0.0):
            return ""
        try:
            digest = (
                ""
                if await self._is_local_image(image)
                else await _query_registry(image, login_for(self._view(), image, self._open_blob))
            )
        except StackdError as error:
            log.info("failed to resolve image digest: image=%s code=%s reason=%s", image, error.code, error.message)
            if error.code == "image.registry.unreachable":
                self._unreachable_until[registry] = now + UNREACHABLE_SECONDS
            return ""
        return self._remember(image, digest)

    def _remember(self, image: str, digest: str) -> str:
        now = time.monotonic()
        self._cache = {name: known for name, known in self._cache.items() if known[1] > now}
        self._cache[image] = digest, now + CACHE_SECONDS
        return digest

    async def _is_local_image(self, image: str) -> bool:
        """Return True if this node has an image with that name that was never in a registry."""
        identity = self._data_dir.saved_identity
        if identity is None:
            return False
        if identity.executor == DOCKER:
            try:
                inspected = await EngineProxy(identity.docker_host).get(f"/images/{quote(image, safe='/:')}/json")
            except Unavailable:
                return False
            return not inspected.get("RepoDigests")
        return await asyncio.to_thread(_is_loaded, self._data_dir.path / PROCESS, image)


def _is_loaded(directory: Path, image: str) -> bool:
    from stackd.agent.executor.process.images import open_image_store

    found = open_image_store(directory).find(image) if directory.is_dir() else None
    return found is not None and not found.digest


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
