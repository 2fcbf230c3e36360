"""What tags of images stand for. A registry is asked once, when a service is defined or changed, so that all its tasks run the
same bytes, and no other deployment replaces them. Now and then the leader looks whether there is something newer.

Nobody waits long for a registry: an image whose digest can't be told runs by its tag, as nodes have it or pull it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping

import msgspec

from stackd.base.ids import BlobDigest, SpecDigest
from stackd.engine.state.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model import Service, SpecRow
from stackd.engine.state.view import View
from stackd.images.reference import stored_name
from stackd.manager.core.controller import Controller
from stackd.manager.deploy.staging import Prepared
from stackd.spec.digest import spec_digest
from stackd.spec.stack import CONTAINER, ContainerSpec, FileRef, TaskSpec

log = logging.getLogger(__name__)

DOCKER = "docker"
LEVEL = 4
"""The feature level from which on managers keep digests."""

ANSWER_SECONDS = 4.0
"""How long a deployment waits for registries at most. A close one answers in a tenth of a second."""

FIRST_LOOK_SECONDS = 60.0
LOOK_SECONDS = 6 * 3600.0
"""Between two looks for newer images."""

Ask = Callable[[str], Awaitable[str]]
"""What an image's name stands for now, `sha256:...`; "" if that can't be told, or if the image is known here alone."""


async def nobody_knows(image: str) -> str:
    return ""


class Tags:
    """`view` gives the present state. `ask` has limits of its own and raises nothing."""

    def __init__(self, view: Callable[[], View], ask: Ask = nobody_knows) -> None:
        self._present = view
        self._ask = ask
        self._latest: dict[str, str] = {}
        """What there was at the last look, by image."""
        self.controller = Controller("image-tags", self.look, (), LOOK_SECONDS, delay_seconds=FIRST_LOOK_SECONDS)

    # When services are defined

    def known(self, prepared: Prepared) -> Prepared:
        """With the digests that services have already whose definition hasn't changed. Nobody is asked."""
        return _with_digests(prepared, self._kept(prepared))

    async def settled(self, prepared: Prepared) -> Prepared:
        """The same, and with those of the services that are new or changed."""
        view, kept = self._present(), self._kept(prepared)
        specs = {row.digest: row.spec for row in prepared.specs}
        asked = {
            (stack.name, one.name): specs[one.spec].container.image
            for stack in prepared.manifests
            for one in stack.services
            if (stack.name, one.name) not in kept and _has_tag(view, specs[one.spec])
        }
        found = await self._answers(asked.values())
        return _with_digests(prepared, kept | {key: digest for key, image in asked.items() if (digest := found.get(image))})

    async def of(self, spec: TaskSpec) -> str:
        """The digest for one service that is changed by hand; "" for none."""
        return await self.digest(spec.container.image) if _has_tag(self._present(), spec) else ""

    async def digest(self, image: str) -> str:
        """What a name stands for at the moment; "" if nobody can tell."""
        return (await self._answers([image])).get(image, "")

    async def exact(self, spec: TaskSpec) -> TaskSpec:
        """A service's spec with the digest of its image. Docker's clients write what they were told behind the tag: that is
        taken apart again, so that newer images are noticed."""
        name, at, digest = spec.container.image.partition("@")
        if at and _has_tag(self._present(), _of_image(spec, name)) and await self.digest(name) == digest:
            return with_digest(_of_image(spec, name), digest)
        return with_digest(spec, await self.of(spec))

    def _kept(self, prepared: Prepared) -> dict[tuple[str, str], str]:
        """The digest of each service that is defined as before, by stack and name; "" is one, too."""
        view = self._present()
        specs = {row.digest: row.spec for row in prepared.specs}
        kept = {}
        for stack in prepared.manifests:
            for one in stack.services:
                service = view.service_named(f"{stack.name}_{one.name}")
                row = view.specs.get(service.submitted.spec) if service is not None else None
                if row is not None and (row.digest == one.spec or _is_same(row.spec, specs[one.spec])):
                    kept[stack.name, one.name] = row.spec.container.digest
        return kept

    async def _answers(self, images: Iterable[str]) -> dict[str, str]:
        """What is known in time."""
        asking = {image: asyncio.ensure_future(self._ask(image)) for image in dict.fromkeys(images)}
        if not asking:
            return {}
        done, late = await asyncio.wait(asking.values(), timeout=ANSWER_SECONDS)
        for one in late:
            one.cancel()
        return {image: answer.result() for image, answer in asking.items() if answer in done}

    # Newer images

    async def look(self) -> None:
        images = sorted({spec.container.image for _, spec in self._pinned()})
        self._latest = {image: digest for image in images if (digest := await self._ask(image))}

    def newer(self) -> Mapping[str, tuple[str, ...]]:
        """The images of which there is a newer one, each with the services that run the older."""
        found: dict[str, tuple[str, ...]] = {}
        for service, spec in self._pinned():
            image = spec.container.image
            if self._latest.get(image, spec.container.digest) != spec.container.digest:
                found[image] = (*found.get(image, ()), service.name)
        return found

    def _pinned(self) -> list[tuple[Service, TaskSpec]]:
        view = self._present()
        rows = ((service, view.specs.get(service.spec)) for service in view.services.values() if not service.removing)
        found = [(service, row.spec) for service, row in rows if row is not None and row.spec.container.digest]
        return sorted(found, key=lambda one: one[0].name)


def _has_tag(view: View, spec: TaskSpec) -> bool:
    """Whether the image is one that nodes would pull by a name which may come to mean something else."""
    image, cluster = spec.container.image, view.cluster
    if cluster is None or cluster.feature_level < LEVEL or "@" in image or image.startswith("sha256:"):
        return False
    if spec.container.pull_policy not in ("", "missing"):  # these say themselves when to look for another one
        return False
    runs_images = spec.executor == CONTAINER or any(
        DOCKER in status.description.executors for status in view.node_statuses.values()
    )
    return runs_images and all(pushed.name != stored_name(image) for pushed in cluster.images)


def _is_same(present: TaskSpec, wanted: TaskSpec) -> bool:
    """Whether a service that was defined as `wanted` is what there is. Updates by force don't count, nor what its tag stood
    for, nor the contents of what its stack doesn't own, which are filled in later."""
    here, there = present.container, wanted.container
    container = msgspec.structs.replace(
        here, digest=there.digest, configs=_unfilled(here.configs, there), secrets=_unfilled(here.secrets, there)
    )
    return msgspec.structs.replace(present, force=wanted.force, container=container) == wanted


def _unfilled(refs: tuple[FileRef, ...], wanted: ContainerSpec) -> tuple[FileRef, ...]:
    open_ones = {(ref.source, ref.target): ref for ref in (*wanted.configs, *wanted.secrets) if not ref.digest}
    return tuple(
        msgspec.structs.replace(ref, digest=BlobDigest(""), template=other.template)
        if (other := open_ones.get((ref.source, ref.target))) is not None
        else ref
        for ref in refs
    )


def _of_image(spec: TaskSpec, image: str) -> TaskSpec:
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, image=image))


def with_digest(spec: TaskSpec, digest: str) -> TaskSpec:
    if spec.container.digest == digest:
        return spec
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(spec.container, digest=digest))


def _with_digests(prepared: Prepared, digests: Mapping[tuple[str, str], str]) -> Prepared:
    """The same stacks with these digests, by stack and service; the very same object if there is none to add."""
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
