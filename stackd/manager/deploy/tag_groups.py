"""Chooses the build of each service in a deployment, from what registries and nodes have answered (design/sources). No I/O.

The services of a stack that name one tag move together or not at all. Otherwise an application would get a new build without
its migration, or a migration would run under an old worker.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.images.image_pins import ImageVolumes, describe_data, reason_to_pin
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.releases.definitions import is_same_spec
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.services.executor_choice import has_command
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import service_volumes
from stackd.images.reference import normalize_image_name
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.deploy.tag_builds import TagBuilds
from stackd.spec.builds.recipe import is_built_name
from stackd.spec.stack import CONTAINER, TaskSpec
from stackd.spec.stack.digest import spec_digest
from stackd.spec.stack.image_pin import NO_PIN, ImagePin, pin_of, with_pin
from stackd.spec.stack.loose_pins import has_default_image_pin

DOCKER = "docker"

Pins = dict[tuple[str, str], ImagePin]
"""Builds by stack and service name."""


class Resolve(enum.Enum):
    """The tags that a deployment resolves again."""

    CHANGED = enum.auto()
    """Those of new and changed services that aren't pinned."""
    UNPINNED = enum.auto()
    """Those of unchanged services too."""
    ALWAYS = enum.auto()
    """Those of pinned services too."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TaggedService:
    """A service to deploy whose image has a mutable tag.

    - `key`: its stack and its name in the file. `name` is its full name.
    - `deployed`: its present build.
    - `is_unchanged`: its spec differs at most in the build.
    - `kept`: the build that it has unless its tag is resolved again, or None if it is new or its file has changed.
    - `data`: what data it has, if any. `pin_reason`: why it keeps its build, if it does.
    - `is_free`: its `pin_image` is false, so it doesn't stay with a pinned service.
    - `moves_along`: it takes a new build although only another service has changed.
    """

    key: tuple[str, str]
    name: str
    spec: TaskSpec
    deployed: ImagePin
    is_unchanged: bool
    kept: ImagePin | None
    data: str
    pin_reason: str
    is_free: bool
    moves_along: bool

    @property
    def image(self) -> str:
        return self.spec.container.image

    @property
    def is_staying(self) -> bool:
        """Return True if the spec, once it is pinned, leaves the service on its build."""
        return self.deployed == pin_of(self.spec) and (self.is_unchanged or bool(self.deployed))

    def has_moved(self, builds: TagBuilds) -> bool:
        return builds.has_moved(self.name, self.spec, self.deployed)

    def next_pin(self, builds: TagBuilds) -> ImagePin:
        if self.is_unchanged:
            return builds.refreshed_pin(self.name, self.spec, self.deployed)
        return builds.next_pin(self.spec, self.deployed)


@dataclass(frozen=True, slots=True)
class TagGroup:
    """The services of one stack that name the tag `image`."""

    stack: str
    image: str
    services: tuple[TaggedService, ...]

    @property
    def anchor(self) -> TaggedService | None:
        """Return the pinned service with which the others stay. One that is new to the tag has no build to keep."""
        pinned = [service for service in self.services if service.pin_reason]
        with_build = (service for service in pinned if service.deployed)
        unchanged = (service for service in pinned if service.is_unchanged)
        return next(with_build, None) or next(unchanged, None)

    def staying_pins(self) -> Pins:
        """Return the builds of the services that stay with the `anchor`. A service that is new to the tag joins it."""
        if (anchor := self.anchor) is None:
            return {}
        pins = {}
        for service in self.services:
            if service.is_free:
                continue
            if service.kept is not None:
                pins[service.key] = service.kept
            elif pin := service.deployed or anchor.deployed:
                pins[service.key] = pin
        return pins

    def settled_pins(self, resolve: Resolve, fixed: Pins) -> Pins:
        """Return the builds that no lookup can change. `fixed` has those of a promotion, which replace all but pinned ones."""
        pins = {} if resolve is Resolve.ALWAYS else self.staying_pins()
        for service in self.services:
            if service.key in fixed and not pins.get(service.key):
                pins[service.key] = fixed[service.key]
        return pins

    def services_to_look_up(self, resolve: Resolve, fixed: Pins) -> list[TaggedService]:
        """Return the services whose tag the deployment asks about, even if only to say that they stay behind."""
        unfixed = [service for service in self.services if service.key not in fixed]
        if resolve is Resolve.CHANGED and all(service.kept is not None for service in unfixed):
            return []
        return unfixed

    def choose_pins(self, resolve: Resolve, fixed: Pins, builds: TagBuilds) -> Pins:
        """Return the build of each service. If a lookup has failed, the services stay on their present builds."""
        pins = self.settled_pins(resolve, fixed)
        unsettled = [service for service in self.services if service.key not in pins]
        resolving = [service for service in unsettled if service.kept is None or resolve is not Resolve.CHANGED]
        is_resolved = any(builds.next_pin(service.spec, NO_PIN) for service in resolving)
        # A tag that was never resolved isn't known to have moved, and no task is replaced only to record its digest.
        has_moved = is_resolved and any(service.has_moved(builds) for service in unsettled)
        for service in unsettled:
            follows = has_moved and (service.moves_along or resolve is Resolve.UNPINNED)
            if service.kept is None or follows or resolve is Resolve.ALWAYS:
                pins[service.key] = service.next_pin(builds)
            else:
                pins[service.key] = service.kept
        return pins


def tag_groups(view: View, prepared: PreparedStacks, image_volumes: ImageVolumes) -> Iterator[TagGroup]:
    """Yield the services with mutable tags, by stack and tag."""
    specs = {row.digest: row.spec for row in prepared.specs}
    for stack in prepared.manifests:
        by_image: dict[str, list[TaggedService]] = {}
        for wanted in stack.services:
            spec = specs[wanted.spec]
            if has_tag(view, spec):
                is_default = has_default_image_pin(prepared.loose_pins, stack.name, wanted.name)
                tagged = _tagged_service(view, stack, wanted, spec, image_volumes, is_default=is_default)
                by_image.setdefault(spec.container.image, []).append(tagged)
        for image, services in by_image.items():
            yield TagGroup(stack.name, image, tuple(services))


def _tagged_service(
    view: View, stack: StackManifest, wanted: ServiceManifest, spec: TaskSpec, image_volumes: ImageVolumes, *, is_default: bool
) -> TaggedService:
    name = view.full_service_name(stack.name, wanted.name)
    settings = wanted.settings
    deployed = deployed_pin(view, stack, wanted, spec)
    unchanged = is_unchanged(view, name, spec)
    data = describe_data(view, view.service_named(name), settings, spec, image_volumes.get(deployed, ()))
    # A definition that 1.6 has stored of a file without `defaults` has no filled key, and false for an omitted `pin_image`.
    is_chosen = is_default or settings.on_failure is not None
    return TaggedService(
        key=(stack.name, wanted.name),
        name=name,
        spec=spec,
        deployed=deployed,
        is_unchanged=unchanged,
        kept=deployed if unchanged else _pin_after_drift(view, stack.name, wanted.name, spec, deployed),
        data=data,
        pin_reason=reason_to_pin(name, settings, data, is_default=is_default),
        is_free=not is_default and not settings.pin_image,
        moves_along=is_chosen or not data,
    )


def _pin_after_drift(view: View, stack: str, name: str, spec: TaskSpec, deployed: ImagePin) -> ImagePin | None:
    """Return the build of a service that differs from `spec` only by a manual change or removal, or None for any other."""
    service = view.service_named(f"{stack}_{name}")
    if service is not None and not (service.override or service.removing):
        return None
    release = current_manifest(view, stack)
    if release is None or not release.owner.source or stack not in view.stacks:
        return None
    for released in release.services:
        row = view.specs.get(released.spec)
        if released.name == name and row is not None and is_same_spec(row.spec, spec):
            return deployed or pin_of(row.spec)
    return None


def known_pins(view: View, prepared: PreparedStacks) -> Pins:
    """Return the builds that services keep if no tag is looked up."""
    pins = unchanged_pins(view, prepared)
    if len(pins) == sum(len(stack.services) for stack in prepared.manifests):
        return pins  # most stacks of a commit are unchanged, and needn't be searched for data
    for group in tag_groups(view, prepared, {}):
        pins |= {service.key: service.kept for service in group.services if service.kept is not None}
        pins |= group.staying_pins()
    return pins


def unchanged_pins(view: View, prepared: PreparedStacks) -> Pins:
    """Return the builds of the services that have their specs already, possibly NO_PIN."""
    specs = {row.digest: row.spec for row in prepared.specs}
    pins = {}
    for stack in prepared.manifests:
        for wanted in stack.services:
            service = view.service_named(f"{stack.name}_{wanted.name}")
            row = view.specs.get(service.submitted.spec) if service is not None else None
            if row is not None and (row.digest == wanted.spec or is_same_spec(row.spec, specs[wanted.spec])):
                pins[stack.name, wanted.name] = pin_of(row.spec)
    return pins


def is_unchanged(view: View, name: str, spec: TaskSpec) -> bool:
    """Return True if the service `name` has this spec already, apart from its build."""
    service = view.service_named(name)
    row = view.specs.get(service.submitted.spec) if service is not None else None
    return row is not None and is_same_spec(row.spec, spec)


def deployed_pin(view: View, stack: StackManifest, wanted: ServiceManifest, spec: TaskSpec) -> ImagePin:
    """Return the build that a service runs now, or NO_PIN if it has none or if its new `spec` names another tag.

    A new service may be a renamed one. It has the build of a service with the same tag that uses one of its volumes, or that
    leaves its stack.
    """
    if (service := view.service_named(f"{stack.name}_{wanted.name}")) is not None:
        candidates = [service]
    else:
        volumes = service_volumes(view, f"{stack.name}_{wanted.name}", spec, wanted.settings.replicas)
        holders = (held for name in volumes for copy in view.copies_of(name) for held in copy.holders)
        staying = {f"{stack.name}_{other.name}" for other in stack.services}
        candidates = [user for held in holders if (user := view.service_named(held.service)) is not None]
        candidates += [row for row in view.services_of_stack(stack.name) if row.name not in staying and not row.removing]
    specs = (row.spec for other in candidates if (row := view.specs.get(other.submitted.spec)) is not None)
    return next((pin_of(known) for known in specs if known.container.image == spec.container.image), NO_PIN)


def has_tag(view: View, spec: TaskSpec) -> bool:
    """Return True if nodes would find the image by a mutable tag."""
    image = spec.container.image
    cluster = view.cluster
    if cluster is None or "@" in image or image.startswith("sha256:"):
        return False
    if is_built_name(image):
        return False
    if spec.container.pull_policy not in ("", "missing", "never"):  # other pull policies control updates themselves
        return False
    may_default_to_image = not spec.executor and not (has_command(spec) and HOST in cluster.allowed)
    runs_images = (
        spec.executor == CONTAINER
        or may_default_to_image
        or any(DOCKER in status.description.executors for status in view.node_statuses.values())
    )
    return runs_images and all(pushed.name != normalize_image_name(image) for pushed in cluster.images)


def with_pins(prepared: PreparedStacks, pins: Mapping[tuple[str, str], ImagePin]) -> PreparedStacks:
    """Return the stacks with these builds pinned, or `prepared` itself if there are none."""
    if not any(pins.values()):
        return prepared
    specs: dict[SpecDigest, SpecRow] = {row.digest: row for row in prepared.specs}
    used: dict[SpecDigest, SpecRow] = {}

    def pinned(stack: StackManifest, service: ServiceManifest) -> ServiceManifest:
        row = specs[service.spec]
        if pin := pins.get((stack.name, service.name)):
            spec = with_pin(row.spec, pin)
            row = SpecRow(digest=spec_digest(spec), spec=spec)
        used[row.digest] = row
        return service if row.digest == service.spec else replace(service, spec=row.digest)

    manifests = tuple(
        replace(stack, services=tuple(pinned(stack, service) for service in stack.services)) for stack in prepared.manifests
    )
    return replace(prepared, manifests=manifests, specs=tuple(used.values()))
