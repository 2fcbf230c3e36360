"""Finds the builds of a stack that use another service's image, and puts that service first (design/builds). No I/O."""

from __future__ import annotations

import graphlib
import posixpath
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.errors import Problem, SpecErrors, StackdError
from stackd.spec.builds.dockerfile import DEFAULT_NAMES, base_images, stage_names
from stackd.spec.builds.recipe import ServiceBuild
from stackd.spec.document import BuildDocument
from stackd.spec.load import LoadedStack
from stackd.spec.resolve.built_images import built_image_name
from stackd.spec.syntax.shorthand import tagged_name

BAD_BASE = "build.base.bad"

ReadDockerfile = Callable[[ServiceBuild], tuple[str, Mapping[str, str]]]
"""Returns the text of a build's Dockerfile, and its arguments."""


class OrderedBuild(NamedTuple):
    """A build, and the service behind each name in its Dockerfile that stands for one."""

    build: ServiceBuild
    bases: dict[str, str]


def order_builds(
    stack: LoadedStack, read_dockerfile: ReadDockerfile, warn: Callable[[Problem], None], suffix: str = ""
) -> list[OrderedBuild]:
    """Return a stack's builds, each after those whose images it uses. `suffix` is that of its environment.

    A service of an inactive profile is among them if another build uses its image. If the names in the Dockerfiles can't be
    followed, they are left to Docker, and `warn` is told why. Raises StackdError.
    """
    active = {}
    for service in stack.spec.services:
        if service.name in stack.builds:
            container = service.task.container
            active[service.name] = ServiceBuild(service.name, container.image, container.platform, stack.builds[service.name])
    finder = _BaseFinder(stack, {**active, **stack.inactive_builds}, suffix)
    try:
        return _follow_bases(active, finder, read_dockerfile)
    except StackdError as error:
        if any(build.additional_contexts for build in stack.builds.values()):
            raise
        for build in active.values():
            read_dockerfile(build)  # raises the errors that have nothing to do with a base
        message = f"the builds of {stack.spec.name} take all base images from Docker, and none from each other: {error.message}"
        warn(Problem(BAD_BASE, message, error.position, error.hint, severity="warning"))
        return [OrderedBuild(build, {}) for build in active.values()]


def _follow_bases(active: Iterable[str], finder: _BaseFinder, read_dockerfile: ReadDockerfile) -> list[OrderedBuild]:
    ordered: dict[str, OrderedBuild] = {}
    pending = list(active)
    for name in pending:
        if name not in ordered:
            build = finder.builds[name]
            ordered[name] = OrderedBuild(build, finder.find_bases(build, *read_dockerfile(build)))
            pending += ordered[name].bases.values()
    sorter = graphlib.TopologicalSorter({name: build.bases.values() for name, build in ordered.items()})
    try:
        return [ordered[name] for name in sorter.static_order()]
    except graphlib.CycleError as error:
        cycle = error.args[1]
        reason = f"the builds use each other's images: {' -> '.join(cycle)}"
        raise finder.refusal(cycle[0], reason, "start one of them from another image") from None


def optional_bases(stack: LoadedStack, order: Sequence[OrderedBuild]) -> frozenset[str]:
    """Return the inactive services among a stack's builds that the others know only by the names of their images."""
    named = {service for build, _ in order for service in build.section.additional_contexts.values()}
    return frozenset(build.service for build, _ in order if build.service in stack.inactive_builds) - named


def image_names(stack: str, service: str, image: str, suffix: str) -> set[str]:
    """Return the names, with their tags, by which a stack's files can refer to a built service's `image`."""
    default = built_image_name(stack, service)
    if image not in ("", default):
        return {tagged_name(image)}
    plain = built_image_name(stack.removesuffix(suffix), service)  # the file can't know its environment's suffix
    return {tagged_name(default), tagged_name(plain)}


class _BaseFinder:
    def __init__(self, stack: LoadedStack, builds: Mapping[str, ServiceBuild], suffix: str) -> None:
        self.builds = builds
        self._stack = stack
        self._by_image: dict[str, list[ServiceBuild]] = {}
        for build in builds.values():
            for name in image_names(stack.spec.name, build.service, build.image, suffix):
                self._by_image.setdefault(name, []).append(build)

    def find_bases(self, build: ServiceBuild, dockerfile: str, arguments: Mapping[str, str]) -> dict[str, str]:
        """Return the service behind each name in a build's Dockerfile that stands for one. Raises SpecErrors."""
        self._check_contexts(build, dockerfile)
        contexts = {tagged_name(name): service for name, service in build.section.additional_contexts.items()}
        bases = {}
        for image in base_images(dockerfile, arguments, build.section.target):
            if "@" in image:
                continue
            if service := contexts.get(tagged_name(image)) or self._find_service(build, image):
                self._check_base(build, self.builds[service])
                bases[image] = service
        return bases

    def _check_contexts(self, build: ServiceBuild, dockerfile: str) -> None:
        for name, service in build.section.additional_contexts.items():
            if service not in self.builds:
                reason = f'build.additional_contexts names "{service}", which is no service with a build section'
                raise self.refusal(build.service, reason, f"name one of {', '.join(sorted(self.builds))}")
            if name.lower() in stage_names(dockerfile):
                reason = f'build.additional_contexts cannot replace the Dockerfile\'s stage "{name}"'
                raise self.refusal(build.service, reason, "remove that stage, so that the name stands for the service's image")

    def _find_service(self, build: ServiceBuild, image: str) -> str:
        """Return the service that builds `image`, or "". A build that starts from its own name means a registry's image."""
        named = self._by_image.get(tagged_name(image), [])
        if not named or _normalized(build) in map(_normalized, named):
            return ""
        named = [other for other in named if other.service in self._stack.builds] or named
        if any(_normalized(other) != _normalized(named[0]) for other in named):
            reason = f"it uses {image}, which {' and '.join(other.service for other in named)} build differently"
            raise self.refusal(build.service, reason, "give each build its own image name")
        return named[0].service

    def _check_base(self, build: ServiceBuild, base: ServiceBuild) -> None:
        if base.needs_active_profile:
            reason = f"it uses the image of {base.service}, whose build has inputs that only an active service gets"
            raise self.refusal(build.service, reason, f"replace the profiles of {base.service} by `deploy: {{replicas: 0}}`")

    def refusal(self, service: str, reason: str, hint: str) -> SpecErrors:
        message = f"cannot build {self._stack.spec.name}_{service}: {reason}"
        position = self._stack.sources.position(f"services.{service}.build")
        return SpecErrors([Problem(BAD_BASE, message, position, hint)])


def _normalized(build: ServiceBuild) -> BuildDocument:
    section = build.section
    dockerfile = posixpath.normpath(section.dockerfile or DEFAULT_NAMES[0])
    return replace(section, context=posixpath.normpath(section.context), dockerfile=dockerfile, cache_from=(), other_keys=())
