"""Chooses the platform of the builds that name none (design/builds). No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.state.images.build_bases import upstream_build
from stackd.engine.state.model import Node, Source
from stackd.engine.state.model.builds import Build
from stackd.engine.state.nodes import constraints
from stackd.engine.state.values import Availability
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import service_volumes
from stackd.images.model import parse_platform
from stackd.manager.images.builder_choice import choose_builder, named_builder
from stackd.spec.load import LoadedStack
from stackd.spec.stack import ServiceSpec


def with_platforms(view: View, source: Source, stack: LoadedStack, builds: Sequence[Build]) -> list[Build]:
    """Give each of a stack's builds a platform. Builds that use each other's images get the same."""
    chosen: dict[str, str] = {}
    for group in _linked_groups(builds):
        named = next((build.recipe.platform for build in group if build.recipe.platform), "")
        platform = named or _choose(view, source, stack, group)
        chosen |= {build.inputs: build.recipe.platform or platform for build in group}
    return [replace(build, recipe=replace(build.recipe, platform=chosen[build.inputs])) for build in builds]


def _linked_groups(builds: Sequence[Build]) -> list[list[Build]]:
    """Group builds with their bases, which come before them."""
    groups: list[list[Build]] = []
    for build in builds:
        bases = {base.inputs for base in build.recipe.bases}
        joined = [build]
        for group in list(groups):
            if any(other.inputs in bases for other in group):
                groups.remove(group)
                joined += group
        groups.append(joined)
    return groups


def _choose(view: View, source: Source, stack: LoadedStack, group: Sequence[Build]) -> str:
    """Keep the platform while a node that may run the services has it. Else take the builder's, or the oldest node's."""
    names = {name for build in group for name in build.services}
    services = [service for service in stack.spec.services if service.name in names]
    nodes = sorted(view.nodes.values(), key=lambda node: (node.created_at, node.id))
    possible = _platforms_of(view, (node.id for node in nodes))
    for service in services:
        if (section := stack.builds.get(service.name)) is not None and section.platforms:
            listed = list(map(_without_variant, section.platforms))
            possible = [platform for platform in possible if platform in listed] or listed
        possible = _prefer(possible, _platforms_of(view, _matching(view, service, nodes)))
    for platform in filter(None, _earlier_platforms(view, source, group)):
        if not possible or _without_variant(platform) in possible:
            return platform
    undrained = [node for node in nodes if node.availability is not Availability.DRAIN]
    for service in services:
        possible = _prefer(possible, _platforms_of(view, _nodes_with_data(view, stack.spec.name, service)))
        possible = _prefer(possible, _platforms_of(view, _matching(view, service, undrained)))
    builder = choose_builder(view, source, None).node or named_builder(view, source)
    possible = _prefer(possible, _platforms_of(view, [builder]))
    return next(iter(possible), "")


def _earlier_platforms(view: View, source: Source, group: Sequence[Build]) -> Iterator[str]:
    """Yield the platforms of the images that these builds have, of their running services, and of the source before."""
    for build in group:
        known = view.builds.get(build.key)
        if known is not None and known.is_current and known.images:
            yield known.recipe.platform
    for build in group:
        for name in build.services:
            service = view.service_named(view.full_service_name(build.stack, name))
            if service is not None and (row := view.specs.get(service.submitted.spec)) is not None:
                yield row.spec.container.platform
    for build in group:
        if (twin := upstream_build(view, source, build.stack, build.inputs)) is not None:
            yield twin.recipe.platform


def _matching(view: View, service: ServiceSpec, nodes: Iterable[Node]) -> Iterator[NodeId]:
    for node in nodes:
        status = view.node_statuses.get(node.id)
        if status is not None and constraints.matches(service.task.placement.constraints, node, status):
            yield node.id


def _nodes_with_data(view: View, stack: str, service: ServiceSpec) -> list[NodeId]:
    volumes = service_volumes(view, view.full_service_name(stack, service.name), service.task, service.settings.replicas)
    return [copy.node_id for volume in volumes for copy in view.copies_of(volume) if copy.holders]


def _platforms_of(view: View, nodes: Iterable[NodeId]) -> list[str]:
    statuses = filter(None, map(view.node_statuses.get, nodes))
    machines = dict.fromkeys(status.description.arch for status in statuses)
    return [_without_variant(f"linux/{machine}") for machine in machines if machine]


def _without_variant(text: str) -> str:
    platform = parse_platform(text, "")
    return f"{platform.os}/{platform.architecture}"


def _prefer(platforms: list[str], wanted: Sequence[str]) -> list[str]:
    """Narrow `platforms` to the `wanted` ones, unless that leaves none."""
    return [platform for platform in platforms if platform in wanted] or platforms
