"""Removal of the unused images that stackd has put into a Docker Engine.

Docker can't label an existing image, so a file lists the images that first appeared through a pull or load of this daemon. No
other image is ever removed, and Docker is never asked to force a removal.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Set
from pathlib import Path
from typing import NamedTuple

import msgspec

from stackd.agent.executor.docker.engine.client import DockerApiClient, DockerApiError, image_id_of
from stackd.agent.executor.docker.engine.container_config import Body
from stackd.agent.executor.docker.engine.engine import DockerEngine, Lane
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.agent.executor.docker.registry_logins import DockerLogins
from stackd.agent.executor.image_cache import CollectedImages, UnavailableImages
from stackd.agent.executor.pushed_images import PushedImages
from stackd.base.errors import StackdError
from stackd.images.reference import KEPT_REPOSITORY, normalize_image_name
from stackd.spec.builds.recipe import is_built_name
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

NEW_BUILD_SECONDS = 15.0
"""Time for which the copy of a built image stays even if a build lacks room. By then the leader has listed it."""


class _Owned(msgspec.Struct, frozen=True):
    """An image that stackd has added: the `tags` that stackd gave it, and the Unix time at which it was last seen in use."""

    tags: frozenset[str]
    used_at: float
    is_pushed: bool
    added_at: float = 0.0


class _Listed(NamedTuple):
    """An image as Docker lists it, with normalized names."""

    id: str
    tags: frozenset[str]
    digests: frozenset[str]
    size_bytes: int

    @property
    def names(self) -> frozenset[str]:
        return self.tags | self.digests


class DockerImageCache:
    """Implements `ImageCache` for Docker. `file` holds the list of the images that stackd has added."""

    def __init__(self, engine: DockerEngine, logins: DockerLogins, pushed: PushedImages, file: Path) -> None:
        self._engine = engine
        self._logins = logins
        self._pushed = pushed
        self._file = file
        self._owned = _read(file)
        self.added = self._owned.keys()
        """A live view of the IDs of the images that stackd has added."""
        self._unavailable = UnavailableImages()

    @contextlib.asynccontextmanager
    async def adding(self, names: Iterable[str], *, is_pushed: bool) -> AsyncIterator[None]:
        """Record the images that the block pulls or loads under one of `names` as added by stackd, so that they may be removed
        when unused. Images that Docker already had are not recorded.
        """
        before = await self._list_if_possible()
        yield
        after, wanted = await self._list_if_possible(), _normalized(names)
        if before is None or after is None:
            return
        for image in after.values():
            known, former = self._owned.get(image.id), before.get(image.id)
            if image.names & wanted and (known is not None or former is None):
                tags = (known.tags if known else frozenset()) | (image.tags - (former.tags if former else frozenset()))
                self._owned[image.id] = _Owned(tags, time.time(), is_pushed, added_at=time.time())
        self._save()

    def own_built(self, image_id: str, tags: Iterable[str] = ()) -> None:
        """Record an image that stackd has built, and names that it is about to get. It then counts as a pushed image's copy."""
        known = self._owned.get(image_id)
        earlier_tags = known.tags if known else frozenset()
        self._owned[image_id] = _Owned(earlier_tags | _normalized(tags), time.time(), is_pushed=True, added_at=time.time())
        self._save()

    def abandon_built(self, image_id: str) -> None:
        """Let an image go at once that was built, but couldn't be stored."""
        if (known := self._owned.get(image_id)) is not None:
            self._owned[image_id] = msgspec.structs.replace(known, added_at=0.0)

    async def _list_if_possible(self) -> dict[str, _Listed] | None:
        """Return Docker's images, or None if it can't list them, which must not fail a pull."""
        try:
            return await self._call(Lane.CONTROL, _list_images)
        except DockerApiError as error:
            log.warning("failed to list images, so the new image will not be removed when unused: reason=%s", error.message)
            return None

    async def remove_unused(
        self, retained: Set[str] | None, unused_seconds: float, *, last_copies: bool = False
    ) -> CollectedImages:
        return await self._remove_among(dict(self._owned), retained, unused_seconds, last_copies=last_copies)

    async def remove_old_builds(self, retained: Set[str]) -> CollectedImages:
        """Remove the unused copies of built images that aren't `retained`. Raises StackdError."""
        built = {id: entry for id, entry in self._owned.items() if entry.is_pushed and all(map(is_built_name, entry.tags))}
        old = {id: entry for id, entry in built.items() if time.time() - entry.added_at >= NEW_BUILD_SECONDS}
        return await self._remove_among(old, retained, 0.0, last_copies=True)

    async def remove_copy(self, name: str) -> bool:
        """Remove only the name, because production gets the same image once a pull request is merged."""
        if not any(name in entry.tags for entry in self._owned.values()):
            return True
        try:
            if await self._call(Lane.CONTROL, lambda client: image_id_of(client, name)):
                await self._call(Lane.REMOVE, lambda client: client.remove_image(name))
        except DockerApiError as error:
            log.debug("cannot remove an image yet: image=%s reason=%s", name, error.message)
            return False
        return True

    async def _remove_among(
        self, owned: dict[str, _Owned], retained: Set[str] | None, unused_seconds: float, *, last_copies: bool
    ) -> CollectedImages:
        if not owned:
            return CollectedImages()
        removed = []
        needed = retained or frozenset()
        with translate_errors("agent.docker.image"):
            images, used = await self._call(Lane.CONTROL, _list_images), await self._call(Lane.CONTROL, _used_images)
            for id, entry in owned.items():
                if self._owned.get(id) is not entry:  # it was named, used or removed meanwhile
                    continue
                image = images.get(id)
                if image is None or image.tags - entry.tags:  # a user has removed the image, or tagged it as their own
                    self._owned.pop(id, None)
                elif id in used or id in needed or not needed.isdisjoint(image.names):
                    self._owned[id] = msgspec.structs.replace(entry, used_at=time.time())
                elif time.time() - entry.used_at >= unused_seconds:
                    is_released = entry.is_pushed and retained is not None
                    may_go = last_copies or is_released or await self._can_be_fetched(image, entry)
                    if may_go and await self._remove(image):
                        self._owned.pop(id, None)
                        removed.append(image)
        self._save()
        names = tuple(min(image.tags or image.digests, default=image.id) for image in removed)
        return CollectedImages(names, sum(image.size_bytes for image in removed))

    async def _can_be_fetched(self, image: _Listed, entry: _Owned) -> bool:
        return self._is_in_cluster(image) if entry.is_pushed else await self._is_in_registry(image)

    async def _remove(self, image: _Listed) -> bool:
        try:
            await self._call(Lane.REMOVE, lambda client: _remove_image(client, image))
        except DockerApiError as error:
            log.info("failed to remove an unused image: image=%s reason=%s", image.id, error.message)
            return False
        return True

    def _is_in_cluster(self, image: _Listed) -> bool:
        """Return True if the cluster stores an uploaded image under one of this image's tags, or if newer uploads have taken
        over all its tags.
        """
        return not image.tags or any(self._pushed.find(tag) is not None for tag in image.tags)

    async def _is_in_registry(self, image: _Listed) -> bool:
        name = min(image.digests, default="")
        if not name or name in self._unavailable:
            return False
        credentials = self._logins.credentials(name)
        try:
            await self._call(Lane.REMOVE, lambda client: client.inspect_distribution(name, credentials and dict(credentials)))
        except DockerApiError as error:
            self._unavailable.add(name, error.message)
            return False
        return True

    async def _call[T](self, lane: Lane, operation: Callable[[DockerApiClient], T]) -> T:
        return await asyncio.wrap_future(self._engine.submit(lane, operation))

    def _save(self) -> None:
        try:
            write_atomic(self._file, msgspec.json.encode(self._owned))
        except OSError as error:  # on a full disk, the list in memory still serves
            log.warning("failed to save the list of pulled images: file=%s reason=%s", self._file, error.strerror)


def _read(file: Path) -> dict[str, _Owned]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=dict[str, _Owned])
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        log.warning(
            "failed to read the list of pulled images, so they will not be removed when unused: file=%s reason=%s", file, error
        )
        return {}


def _list_images(client: DockerApiClient) -> dict[str, _Listed]:
    return {one["Id"]: _parse_listed(one) for one in client.images()}


def _parse_listed(entry: Body) -> _Listed:
    """Convert an entry of Docker's image list.

    The containerd image store lists names with a digest among the tags. It also lists a digest without its repository if the
    pull skipped a layer, because another image had it already.
    """
    names = _normalized((*(entry.get("RepoTags") or ()), *(entry.get("RepoDigests") or ())))
    names = frozenset(name for name in names if not name.startswith(f"{KEPT_REPOSITORY}/"))
    bare = {name for name in names if name.startswith("sha256:")}
    tags = frozenset(name for name in names - bare if "@" not in name)
    completed = _normalized(f"{tag}@{digest}" for tag in tags for digest in bare)
    return _Listed(entry["Id"], tags, (names - bare - tags) | completed, entry["Size"])


def _used_images(client: DockerApiClient) -> Collection[str]:
    return {one["ImageID"] for one in client.containers(all=True)}


def _remove_image(client: DockerApiClient, image: _Listed) -> None:
    """Remove an image by removing each of its names, because Docker refuses to remove an image with several names by its ID.

    A name that has moved to another image meanwhile is left alone.
    """
    for name in (*sorted(image.tags), *sorted(image.digests), image.id):
        if image_id_of(client, name) == image.id:
            client.remove_image(name)


def _normalized(names: Iterable[str]) -> frozenset[str]:
    """Return image names in their normal form, without Docker's placeholders such as `<none>:<none>`."""
    found = set()
    for name in names:
        with contextlib.suppress(StackdError):
            found.add(normalize_image_name(name))
    return frozenset(found)
