"""Resolution of image tags to digests.

A tag is resolved once, when a service is created or changed, so that all its tasks run the same image and unrelated deployments
do not replace them. With `pin_image`, it is resolved again only when the tag changes. The leader periodically checks for newer
images. Registry lookups time out quickly: a new tag that is not resolved runs as it is, using the node's cached or pulled copy.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping

import msgspec

from stackd.base.ids import SpecDigest
from stackd.engine.state.definitions import is_same_spec
from stackd.engine.state.executor_choice import has_command
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model import Service, SpecRow
from stackd.engine.state.view import View
from stackd.images.reference import normalize_image_name
from stackd.manager.core.controller import Controller
from stackd.manager.deploy.moved_tags import deployed_digest
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.digest import spec_digest
from stackd.spec.stack import CONTAINER, TaskSpec

log = logging.getLogger(__name__)

DOCKER = "docker"
LEVEL = 4
"""Minimum cluster feature level (the compatibility version that all managers support) for pinning image tags to digests."""

REGISTRY_TIMEOUT_SECONDS = 4.0
"""Maximum time that a deployment waits for registries. A nearby registry responds in about 0.1 s."""

FIRST_CHECK_SECONDS = 60.0
CHECK_INTERVAL_SECONDS = 6 * 3600.0
"""Interval between checks for newer images."""

ResolveDigest = Callable[[str], Awaitable[str]]
"""Returns an image's current digest (`sha256:...`), or "" if the lookup fails or the image exists only locally."""


FixedDigest = Callable[[str, str, str], str]
"""Returns the digest that a deployment must use for a stack's service and its image, or "" if it may resolve the tag."""


def no_fixed_digest(stack: str, service: str, image: str) -> str:
    return ""


async def resolve_nothing(image: str) -> str:
    return ""


class TagResolver:
    """Pins the image tags of services to digests. `view` returns the cluster state. `ask` looks up a tag's digest in its
    registry; it applies its own timeouts and never raises. `is_missing` tells whether the last lookup found no such tag,
    and `is_local` whether it found an image that was built or loaded on this node.
    """

    def __init__(
        self,
        view: Callable[[], View],
        ask: ResolveDigest = resolve_nothing,
        is_missing: Callable[[str], bool] = lambda _image: False,
        is_local: Callable[[str], bool] = lambda _image: False,
    ) -> None:
        self.is_missing = is_missing
        self._is_local = is_local
        self._get_view = view
        self._resolve = ask
        self._latest: dict[str, str] = {}
        """Digests found by the last check for newer images, by image name."""
        self.controller = Controller(
            "image-tags", self.check_for_updates, (), CHECK_INTERVAL_SECONDS, delay_seconds=FIRST_CHECK_SECONDS
        )

    # Pinning digests at deployment

    def pin_known(self, prepared: PreparedStacks) -> PreparedStacks:
        """Return the stacks to deploy, with the image digests that their services keep. No registry is contacted."""
        return _with_digests(prepared, _kept_digests(self._get_view(), prepared))

    async def pin_all(self, prepared: PreparedStacks, fixed: FixedDigest = no_fixed_digest) -> PreparedStacks:
        """Return the stacks to deploy, with the image tags of new and changed services resolved, and the other digests kept."""
        return await self._pin(prepared, fixed, only_deployed=False)

    async def pin_deployed(self, prepared: PreparedStacks, fixed: FixedDigest = no_fixed_digest) -> PreparedStacks:
        """Resolve image tags to digests like `pin_all`, but only the tags that the services already run. A plan needs no more
        to tell which tags have moved, and so a viewer cannot make the manager contact other hosts.
        """
        return await self._pin(prepared, fixed, only_deployed=True)

    async def _pin(self, prepared: PreparedStacks, fixed: FixedDigest, *, only_deployed: bool) -> PreparedStacks:
        """Resolve image tags to digests for the services that don't keep their current digest. If a lookup fails, the service
        stays on its current image. A `fixed` digest wins over any other, except one that `pin_image` keeps.
        """
        view = self._get_view()
        kept = _kept_digests(view, prepared)
        specs = {row.digest: row.spec for row in prepared.specs}
        for stack in prepared.manifests:
            for one in stack.services:
                key, spec = (stack.name, one.name), specs[one.spec]
                digest = fixed(*key, spec.container.image)
                if digest and _has_tag(view, spec) and not (one.settings.pin_image and kept.get(key)):
                    kept[key] = digest
        unresolved = {
            (stack.name, one.name): (specs[one.spec].container.image, deployed_digest(view, stack, one, specs[one.spec]))
            for stack in prepared.manifests
            for one in stack.services
            if (stack.name, one.name) not in kept and _has_tag(view, specs[one.spec])
        }
        found = await self._resolve_all(image for image, known in unresolved.values() if known or not only_deployed)
        return _with_digests(prepared, kept | {key: self._next_digest(found, *one) for key, one in unresolved.items()})

    def _next_digest(self, found: Mapping[str, str], image: str, known: str) -> str:
        """Return the image digest to pin, given the registry lookups in `found`: none for a local image, and `known` if the
        lookup failed.
        """
        return "" if image in found and self._is_local(image) else found.get(image) or known

    async def pin_again(self, spec: TaskSpec) -> TaskSpec:
        """Return a task spec with its image tag resolved again. If the lookup fails, the spec keeps its digest."""
        image = spec.container.image
        found = await self._resolve_all([image]) if _has_tag(self._get_view(), spec) else {}
        return with_digest(spec, self._next_digest(found, image, spec.container.digest))

    async def digest_for_spec(self, spec: TaskSpec) -> str:
        """Look up the digest to pin for a task spec's image tag. Return "" if the lookup fails or the image is not one that
        nodes pull by a mutable tag.
        """
        return await self.digest(spec.container.image) if _has_tag(self._get_view(), spec) else ""

    async def digest(self, image: str) -> str:
        """Return an image's current digest, or "" if it cannot be resolved."""
        return (await self._resolve_all([image])).get(image, "")

    async def pin_spec(self, spec: TaskSpec) -> TaskSpec:
        """Return a task spec with its image tag pinned to the current digest.

        Docker clients send the image as `tag@digest`. If that digest is current, the two are stored separately, so that newer
        images for the tag are still detected.
        """
        name, at, digest = spec.container.image.partition("@")
        if at and _has_tag(self._get_view(), _with_image(spec, name)) and await self.digest(name) == digest:
            return with_digest(_with_image(spec, name), digest)
        return with_digest(spec, await self.digest_for_spec(spec))

    async def _resolve_all(self, images: Iterable[str]) -> dict[str, str]:
        """Look up the digests of image tags concurrently, and return those that arrive within REGISTRY_TIMEOUT_SECONDS, by
        image name.
        """
        lookups = {image: asyncio.ensure_future(self._resolve(image)) for image in dict.fromkeys(images)}
        if not lookups:
            return {}
        done, late = await asyncio.wait(lookups.values(), timeout=REGISTRY_TIMEOUT_SECONDS)
        for one in late:
            one.cancel()
        return {image: lookup.result() for image, lookup in lookups.items() if lookup in done}

    # Checking for newer images

    async def check_for_updates(self) -> None:
        images = sorted({spec.container.image for _, spec in self._pinned()})
        self._latest = {image: digest for image in images if (digest := await self._resolve(image))}

    def newer(self) -> Mapping[str, tuple[str, ...]]:
        """Return the images that have a newer digest, each with the services that still run the old one."""
        found: dict[str, tuple[str, ...]] = {}
        for service, spec in self._pinned():
            image = spec.container.image
            if self._latest.get(image, spec.container.digest) != spec.container.digest:
                found[image] = (*found.get(image, ()), service.name)
        return found

    def _pinned(self) -> list[tuple[Service, TaskSpec]]:
        view = self._get_view()
        rows = (
            (service, view.specs.get(service.spec))
            for service in view.services.values()
            if not (service.removing or service.one_off)
        )
        found = [(service, row.spec) for service, row in rows if row is not None and row.spec.container.digest]
        return sorted(found, key=lambda one: one[0].name)


def pin_unchanged(view: View, prepared: PreparedStacks) -> PreparedStacks | None:
    """Return the stacks with the image digests that their services keep, or None if some service is new or changed."""
    kept = _kept_digests(view, prepared)
    return _with_digests(prepared, kept) if len(kept) == sum(len(stack.services) for stack in prepared.manifests) else None


def _kept_digests(view: View, prepared: PreparedStacks) -> dict[tuple[str, str], str]:
    """Return the image digests that this deployment keeps, by stack and service name: those of unchanged services, possibly
    "", and those of services with `pin_image` whose tag is unchanged.
    """
    specs = {row.digest: row.spec for row in prepared.specs}
    kept = {}
    for stack in prepared.manifests:
        for one in stack.services:
            service, spec = view.service_named(f"{stack.name}_{one.name}"), specs[one.spec]
            row = view.specs.get(service.submitted.spec) if service is not None else None
            if row is not None and (row.digest == one.spec or is_same_spec(row.spec, spec)):
                kept[stack.name, one.name] = row.spec.container.digest
            elif one.settings.pin_image and _has_tag(view, spec) and (known := deployed_digest(view, stack, one, spec)):
                kept[stack.name, one.name] = known
    return kept


def _has_tag(view: View, spec: TaskSpec) -> bool:
    """Return True if nodes would pull the image by a mutable tag."""
    image, cluster = spec.container.image, view.cluster
    if cluster is None or cluster.feature_level < LEVEL or "@" in image or image.startswith("sha256:"):
        return False
    if spec.container.pull_policy not in ("", "missing"):  # other pull policies control updates themselves
        return False
    may_default_to_image = not spec.executor and not (has_command(spec) and HOST in cluster.allowed)
    runs_images = (
        spec.executor == CONTAINER
        or may_default_to_image
        or any(DOCKER in status.description.executors for status in view.node_statuses.values())
    )
    return runs_images and all(pushed.name != normalize_image_name(image) for pushed in cluster.images)


def _with_image(spec: TaskSpec, image: str) -> TaskSpec:
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, image=image))


def with_digest(spec: TaskSpec, digest: str) -> TaskSpec:
    if spec.container.digest == digest:
        return spec
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, digest=digest))


def _with_digests(prepared: PreparedStacks, digests: Mapping[tuple[str, str], str]) -> PreparedStacks:
    """Return the stacks with these image digests pinned, or `prepared` itself if there are none. Keys are (stack, service)."""
    if not any(digests.values()):
        return prepared
    specs: dict[SpecDigest, SpecRow] = {row.digest: row for row in prepared.specs}
    used: dict[SpecDigest, SpecRow] = {}

    def pinned(stack: StackManifest, one: ServiceManifest) -> ServiceManifest:
        row = specs[one.spec]
        if digest := digests.get((stack.name, one.name), ""):
            spec = with_digest(row.spec, digest)
            row = SpecRow(digest=spec_digest(spec), spec=spec)
        used[row.digest] = row
        return one if row.digest == one.spec else msgspec.structs.replace(one, spec=row.digest)

    manifests = tuple(
        msgspec.structs.replace(stack, services=tuple(pinned(stack, one) for one in stack.services))
        for stack in prepared.manifests
    )
    return msgspec.structs.replace(prepared, manifests=manifests, specs=tuple(used.values()))
