"""Resolution of image tags to digests, which the leader does by querying registries. An image that was built or loaded on this
node is treated as local, and isn't looked up.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from urllib.parse import quote

from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import BlobDigest
from stackd.daemon.engine_proxy import EngineProxy
from stackd.daemon.executors import DOCKER, PROCESS
from stackd.daemon.state.data_dir import DataDir
from stackd.engine.state.view import View
from stackd.images.logins import RegistryLogin, registry_of
from stackd.images.reference import parse_reference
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
        self._local: frozenset[str] = frozenset()

    def is_missing(self, image: str) -> bool:
        """Return True if the registry has just answered that it doesn't have the image."""
        return time.monotonic() < self._missing.get(image, 0.0)

    def is_local(self, image: str) -> bool:
        """Return True if the last lookup found that this image was built, loaded or tagged on this node, rather than pulled
        from its registry.
        """
        return image in self._local

    async def resolve(self, image: str) -> str:
        """Return the image's digest, or "" if it is a local image or can't be resolved."""
        if os.environ.get(DISABLE_VARIABLE) == "never":
            return ""
        now = time.monotonic()
        self._missing = {name: until for name, until in self._missing.items() if until > now and name != image}
        is_local = False
        try:
            is_local = await self._is_local_image(image)  # never cached: a user may just have built the image
            return "" if is_local else await self._registry_digest(image)
        except StackdError as error:
            log.info("failed to resolve image digest: image=%s code=%s reason=%s", image, error.code, error.message)
            if error.code == "image.registry.missing":
                self._missing[image] = now + CACHE_SECONDS
            return ""
        finally:
            self._local = self._local | {image} if is_local else self._local - {image}

    async def _registry_digest(self, image: str) -> str:
        """Return the digest that the registry has for an image name, from the cache if it is recent. Return "" while the
        registry is skipped as unreachable. Raises StackdError.
        """
        now, registry = time.monotonic(), registry_of(image)
        self._cache = {name: known for name, known in self._cache.items() if known[1] > now}
        if image in self._cache:
            return self._cache[image][0]
        if now < self._unreachable_until.get(registry, 0.0):
            return ""
        try:
            digest = await _query_registry(image, login_for(self._view(), image, self._open_blob))
        except StackdError as error:
            if error.code == "image.registry.unreachable":
                self._unreachable_until[registry] = now + UNREACHABLE_SECONDS
            raise
        self._cache[image] = digest, time.monotonic() + CACHE_SECONDS
        return digest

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
        knows that digest.
        """
        try:
            inspected = await engine.get(f"/images/{quote(image, safe='/:')}/json")
            if not _has_repository_of(image, inspected.get("RepoDigests") or ()):
                return True
            if _CONTAINERD_STORE not in ((await engine.get("/info")).get("DriverStatus") or ()):
                return False
        except Unavailable:
            return False
        pulls = (inspected.get("Identity") or {}).get("Pull") or ()
        if _has_repository_of(image, (pull.get("Repository", "") for pull in pulls)):
            return False
        try:
            await self._registry_digest(f"{image}@{inspected['Id']}")  # in this store, the ID is the digest
        except StackdError as error:
            if error.code != "image.registry.missing":
                raise
            log.info("using the local image, because the registry doesn't have its digest: image=%s", image)
            return True
        return False


def _has_repository_of(image: str, names: Iterable[str]) -> bool:
    """Return True if one of `names` is in the same registry and repository as `image`. Raises StackdError."""
    wanted = parse_reference(image)[:2]
    return any(parse_reference(name)[:2] == wanted for name in names if name)


def _is_loaded(directory: Path, image: str) -> bool:
    from stackd.agent.executor.process.images import open_image_store

    found = open_image_store(directory).find(image) if directory.is_dir() else None
    return found is not None and (found.is_loaded or not found.digest)  # an OCI archive has a digest too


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
