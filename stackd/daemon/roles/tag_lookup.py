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

_CONTAINERD_STORE = ["driver-type", "io.containerd.snapshotter.v1"]
"""The entry in the `DriverStatus` of a Docker Engine that uses the containerd image store."""


class RegistryTagLookup:
    """Resolves image tags to digests, with a cache. `open_blob` decrypts the registry logins stored in `view`."""

    def __init__(self, data_dir: DataDir, view: Callable[[], View], open_blob: Callable[[bytes, BlobDigest], bytes]) -> None:
        self._data_dir = data_dir
        self._view = view
        self._open_blob = open_blob
        self._cache: dict[str, tuple[str, float]] = {}
        self._unreachable_until: dict[str, float] = {}
        self._missing: dict[str, float] = {}

    def is_missing(self, image: str) -> bool:
        """Return True if the registry has just answered that it doesn't have the image."""
        return time.monotonic() < self._missing.get(image, 0.0)

    async def resolve(self, image: str) -> str:
        """Return the image's digest, or "" if it can't be resolved."""
        now, registry = time.monotonic(), registry_of(image)
        digest, until = self._cache.get(image, ("", 0.0))
        if now < until:
            return digest
        if os.environ.get(DISABLE_VARIABLE) == "never" or now < self._unreachable_until.get(registry, 0.0):
            return ""
        self._missing = {name: until for name, until in self._missing.items() if until > now and name != image}
        try:
            login = login_for(self._view(), image, self._open_blob)
            digest = "" if await self._is_local_image(image, login) else await _query_registry(image, login)
        except StackdError as error:
            log.info("failed to resolve image digest: image=%s code=%s reason=%s", image, error.code, error.message)
            if error.code == "image.registry.unreachable":
                self._unreachable_until[registry] = now + UNREACHABLE_SECONDS
            elif error.code == "image.registry.missing":
                self._missing[image] = now + CACHE_SECONDS
            return ""
        return self._remember(image, digest)

    def _remember(self, image: str, digest: str) -> str:
        now = time.monotonic()
        self._cache = {name: known for name, known in self._cache.items() if known[1] > now}
        self._cache[image] = digest, now + CACHE_SECONDS
        return digest

    async def _is_local_image(self, image: str, login: RegistryLogin | None) -> bool:
        """Return True if this node has an image with that name that was never in a registry. Raises StackdError."""
        identity = self._data_dir.saved_identity
        if identity is None:
            return False
        if identity.executor == DOCKER:
            return await _is_local_in_docker(EngineProxy(identity.docker_host), image, login)
        return await asyncio.to_thread(_is_loaded, self._data_dir.path / PROCESS, image)


async def _is_local_in_docker(engine: EngineProxy, image: str, login: RegistryLogin | None) -> bool:
    """Return True if Docker Engine has an image with that name that was built or loaded there.

    The classic image store gives only pulled and pushed images a digest. The containerd store gives every image one, and only
    recent versions record where an image came from, so the registry is asked whether it knows that digest.
    """
    try:
        inspected = await engine.get(f"/images/{quote(image, safe='/:')}/json")
        if not inspected.get("RepoDigests"):
            return True
        if _CONTAINERD_STORE not in ((await engine.get("/info")).get("DriverStatus") or ()):
            return False
    except Unavailable:
        return False
    if (inspected.get("Identity") or {}).get("Pull"):
        return False
    try:
        await _query_registry(f"{image}@{inspected['Id']}", login)  # in this store, the ID is the digest
    except StackdError as error:
        if error.code != "image.registry.missing":
            raise
        log.info("using the node's own image, whose digest the registry doesn't know: image=%s", image)
        return True
    return False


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
