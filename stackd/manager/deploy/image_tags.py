"""Resolution of image tags to digests.

A tag is resolved when a service is created or changed, so that all its tasks run the same image and unrelated deployments do
not replace them. The other services of its stack that name the tag move with it. With `pin_image`, it is resolved again only
when the tag changes. A lookup that fails doesn't stop a deployment, but is reported until a later one succeeds.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from stackd.base.errors import StackdError
from stackd.base.ids import SpecDigest
from stackd.engine.state.definitions import is_same_spec
from stackd.engine.state.executor_choice import has_command
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model import Service, SpecRow
from stackd.engine.state.tag_lookups import TAG_LOOKUPS_LEVEL, ReportTagLookups, TagLookup
from stackd.engine.state.view import View
from stackd.images.logins import registry_of
from stackd.images.reference import normalize_image_name
from stackd.manager.core.controller import Controller
from stackd.manager.deploy.moved_tags import deployed_digest, on_earlier_push, reason_to_stay
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.views.image_lookups import submitted_specs
from stackd.spec.digest import spec_digest
from stackd.spec.stack import CONTAINER, TaskSpec

log = logging.getLogger(__name__)

DOCKER = "docker"
LEVEL = 4
"""Minimum cluster feature level (the compatibility version that all managers support) for pinning image tags to digests."""

REGISTRY_TIMEOUT_SECONDS = 4.0
"""Maximum time that a deployment waits for registries. A nearby registry responds in about 0.1 s."""

RETRY_SECONDS = 60.0
"""Interval at which failed lookups are repeated."""

PASSES_PER_CHECK = 360
"""Number of those intervals between checks for newer images, which makes six hours."""

LookUp = Callable[[str], Awaitable[TagLookup]]
Submit = Callable[[ReportTagLookups], Awaitable[object]]

FixedDigest = Callable[[str, str, str], str]
"""Returns the digest that a deployment must use for a stack's service and its image, or "" if it may resolve the tag."""


def no_fixed_digest(stack: str, service: str, image: str) -> str:
    return ""


async def resolve_nothing(image: str) -> TagLookup:
    return TagLookup(image=image)


class TagResolver:
    """Pins the image tags of services to digests. `view` returns the cluster state. `ask` looks up a tag in its registry, and
    never raises. `submit` stores the failed lookups.
    """

    def __init__(self, view: Callable[[], View], ask: LookUp = resolve_nothing, submit: Submit | None = None) -> None:
        self._get_view = view
        self._resolve = ask
        self._submit = submit
        self._passes = itertools.count()
        self._latest: dict[str, str] = {}
        """The digest that each tag had when it was last looked up."""
        self.controller = Controller("image-tags", self.check_for_updates, (), RETRY_SECONDS, delay_seconds=RETRY_SECONDS)

    # Pinning digests at deployment

    def pin_known(self, prepared: PreparedStacks) -> PreparedStacks:
        """Return the stacks to deploy, with the image digests that their services keep. No registry is contacted."""
        return _with_digests(prepared, _kept_digests(self._get_view(), prepared))

    async def pin_all(
        self, prepared: PreparedStacks, fixed: FixedDigest = no_fixed_digest, *, refresh: bool = False
    ) -> PreparedStacks:
        """Return the stacks to deploy, with the image tags of new and changed services resolved. The other services keep their
        digests, unless `refresh` is set.
        """
        return await self._pin(prepared, fixed, only_deployed=False, refresh=refresh)

    async def pin_deployed(
        self, prepared: PreparedStacks, fixed: FixedDigest = no_fixed_digest, *, refresh: bool = False
    ) -> PreparedStacks:
        """Resolve image tags to digests like `pin_all`, but only the tags that the services already run. A plan needs no more
        to tell which tags have moved, and so a viewer cannot make the manager contact other hosts.
        """
        return await self._pin(prepared, fixed, only_deployed=True, refresh=refresh)

    async def _pin(self, prepared: PreparedStacks, fixed: FixedDigest, *, only_deployed: bool, refresh: bool) -> PreparedStacks:
        """Resolve image tags to digests for the services that don't keep their current digest. If a lookup fails, the service
        stays on its current image. A `fixed` digest wins over any other, except one that `pin_image` keeps.
        """
        view = self._get_view()
        kept = _kept_digests(view, prepared)
        stacks = list(_tagged_services(view, prepared))
        tagged = [one for services in stacks for one in services]
        for one in tagged:
            if refresh:
                kept.pop(one.key, None)
            if (digest := fixed(*one.key, one.image)) and not (one.manifest.settings.pin_image and kept.get(one.key)):
                kept[one.key] = digest
        unresolved = [one for one in tagged if one.key not in kept]
        deployed = {one.image for one in tagged if one.deployed}
        found = await self._resolve_all(one.image for one in unresolved if one.image in deployed or not only_deployed)
        digests = kept | {one.key: _next_digest(found.get(one.image), one.deployed) for one in unresolved}
        for services in stacks:
            digests |= _moved_along([one for one in services if not fixed(*one.key, one.image)], kept, found)
        pinned = _with_digests(prepared, digests)
        return msgspec.structs.replace(pinned, lookups=tuple(found.values())) if found else pinned

    async def find_outdated(self, pinned: PreparedStacks) -> dict[str, str]:
        """Return the image of each service that would keep its build although its tag has moved, by full service name."""
        view, asked = self._get_view(), {one.image: one for one in pinned.lookups}
        tagged = (one for services in _tagged_services(view, pinned) for one in services)
        staying = [one for one in tagged if one.deployed and one.deployed == one.spec.container.digest]
        found = asked | await self._resolve_all(one.image for one in staying if one.image not in asked)
        self._latest |= {image: one.digest for image, one in found.items() if one.digest}
        moved = (one for one in staying if _next_digest(found[one.image], one.deployed) != one.deployed)
        return {view.full_service_name(*one.key): one.image for one in moved} | on_earlier_push(self._get_view(), pinned)

    async def pin_again(self, spec: TaskSpec) -> TaskSpec:
        """Return a task spec with its image tag resolved again. If the lookup fails, the spec keeps its digest."""
        image = spec.container.image
        found = await self._resolve_all([image]) if _has_tag(self._get_view(), spec) else {}
        await self.record(found.values())
        return with_digest(spec, _next_digest(found.get(image), spec.container.digest))

    async def digest(self, image: str) -> str:
        """Return an image's current digest, or "" if it cannot be resolved."""
        return (await self._resolve_all([image]))[image].digest

    async def pin_spec(self, spec: TaskSpec) -> TaskSpec:
        """Return a task spec with its image tag pinned to the current digest.

        Docker clients send the image as `tag@digest`. If that digest is current, the two are stored separately, so that newer
        images for the tag are still detected.
        """
        name, at, digest = spec.container.image.partition("@")
        if at and _has_tag(self._get_view(), _with_image(spec, name)) and await self.digest(name) == digest:
            return with_digest(_with_image(spec, name), digest)
        return await self.pin_again(with_digest(spec, ""))

    async def _resolve_all(self, images: Iterable[str]) -> dict[str, TagLookup]:
        """Look up image tags concurrently, for at most REGISTRY_TIMEOUT_SECONDS."""
        lookups = {image: asyncio.ensure_future(self._resolve(image)) for image in dict.fromkeys(images)}
        if not lookups:
            return {}
        done, late = await asyncio.wait(lookups.values(), timeout=REGISTRY_TIMEOUT_SECONDS)
        for one in late:
            one.cancel()
        return {image: lookup.result() if lookup in done else _timed_out(image) for image, lookup in lookups.items()}

    async def record(self, lookups: Collection[TagLookup]) -> None:
        """Remember the lookups of a deployment, so that `stackd status` shows those that have failed."""
        self._latest |= {one.image: one.digest for one in lookups if one.digest}
        cluster, failed = self._get_view().cluster, self._failed()
        broken = {one.image for one in cluster.failed_lookups if one.has_broken_credentials} if cluster is not None else set()
        news = tuple(
            one for one in lookups if (one.code, one.has_broken_credentials) != (failed.get(one.image, ""), one.image in broken)
        )
        if news and self._submit is not None and cluster is not None and cluster.feature_level >= TAG_LOOKUPS_LEVEL:
            try:
                await self._submit(ReportTagLookups(lookups=news))
            except StackdError as error:  # the deployment itself is stored, and must not be reported as failed
                log.warning("failed to store the results of image lookups: reason=%s", error.message)

    def _failed(self) -> dict[str, str]:
        cluster = self._get_view().cluster
        return {one.image: one.code for one in cluster.failed_lookups} if cluster is not None else {}

    # Checking for newer images

    async def check_for_updates(self) -> None:
        """Repeat the failed lookups and, every PASSES_PER_CHECK calls, those of all pinned images. An outage of a registry is
        reported only if it has affected a deployment, and a refused login always.
        """
        is_full, failed = next(self._passes) % PASSES_PER_CHECK == 0, self._failed()
        used = {spec.container.image for _, spec in submitted_specs(self._get_view())} if failed or is_full else set()
        await self.record([TagLookup(image=image) for image in sorted(failed.keys() - used)])
        pinned = {spec.container.image for _, spec in self._pinned()} if is_full else set()
        if is_full:
            self._latest = {image: digest for image, digest in self._latest.items() if image in used}
        for image in sorted(pinned | (failed.keys() & used)):
            lookup = await self._resolve(image)
            if image in failed or lookup.digest or lookup.is_denied:
                await self.record([lookup])

    def newer(self) -> Mapping[str, tuple[str, ...]]:
        """Return the images that have a newer digest, each with the services that still run the old one."""
        found: dict[str, tuple[str, ...]] = {}
        for service, spec in self._pinned():
            image = spec.container.image
            if self._latest.get(image, spec.container.digest) != spec.container.digest:
                found[image] = (*found.get(image, ()), service.name)
        return found

    def _pinned(self) -> list[tuple[Service, TaskSpec]]:
        found = [(service, spec) for service, spec in submitted_specs(self._get_view()) if spec.container.digest]
        return sorted(found, key=lambda one: one[0].name)


class _Tagged(NamedTuple):
    """A service to deploy whose image has a mutable tag. `key` is (stack, service), and `deployed` its current digest."""

    key: tuple[str, str]
    manifest: ServiceManifest
    spec: TaskSpec
    deployed: str

    @property
    def image(self) -> str:
        return self.spec.container.image


def _tagged_services(view: View, prepared: PreparedStacks) -> Iterator[list[_Tagged]]:
    """Yield the services with mutable tags, stack by stack."""
    specs = {row.digest: row.spec for row in prepared.specs}
    for stack in prepared.manifests:
        yield [
            _Tagged((stack.name, one.name), one, spec, deployed_digest(view, stack, one, spec))
            for one in stack.services
            if _has_tag(view, spec := specs[one.spec])
        ]


def _moved_along(
    services: Sequence[_Tagged], kept: Collection[tuple[str, str]], found: Mapping[str, TagLookup]
) -> dict[tuple[str, str], str]:
    """Return new digests for the unchanged services of a stack whose tag another of its services has just resolved. Otherwise
    an application would get a new build without its migration. A tag that was never resolved isn't known to have moved.
    """
    fresh = {one.image: found[one.image].digest for one in services if one.key not in kept and one.image in found}
    moved = {one.image for one in services if fresh.get(one.image) and one.deployed not in ("", fresh[one.image])}
    return {one.key: fresh[one.image] for one in services if one.image in moved and not reason_to_stay(one.manifest, one.spec)}


def _next_digest(lookup: TagLookup | None, deployed: str) -> str:
    """Return the digest to pin: none for a local image, and the `deployed` one if the tag is unresolved."""
    if lookup is None:
        return deployed
    return "" if lookup.is_local else lookup.digest or deployed


def _timed_out(image: str) -> TagLookup:
    message = f"{registry_of(image)} did not respond within {REGISTRY_TIMEOUT_SECONDS:g} seconds"
    return TagLookup(image=image, code="image.registry.unreachable", message=message)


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
