"""Tells users of newer images, each with the command that deploys it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from stackd.api.views import NewerImageView
from stackd.engine.state.builds import Build
from stackd.engine.state.source_builds import builds_of
from stackd.engine.state.view import View
from stackd.spec.build_recipe import dependent_inputs


def update_command(view: View, image: str, service: str) -> str:
    """Return the command that gives a service the present image of its tag."""
    row = view.service_named(service)
    stack = view.stacks.get(row.stack) if row is not None else None
    if stack is not None and stack.owner.source:
        return f"stackd service update --override --image {image} {service}"
    return f"stackd service update --image {image} {service}"


def newer_image_views(view: View, newer: Mapping[str, tuple[str, ...]]) -> Iterator[NewerImageView]:
    """Yield a notice for each moved tag and each stack among its services, so that a command stays within its stack."""
    for image, names in newer.items():
        by_stack: dict[str, list[str]] = {}
        for service in filter(None, map(view.service_named, names)):
            by_stack.setdefault(service.stack, []).append(service.name)
        for services in by_stack.values():
            yield NewerImageView(image=image, services=tuple(services), command=update_command(view, image, services[0]))


def newer_base_views(view: View, outdated: Iterable[tuple[Build, str]]) -> Iterator[NewerImageView]:
    """Yield a notice for each stack and each moved tag that its builds start from."""
    users: dict[tuple[str, str], list[str]] = {}
    for build, tag in outdated:
        source = view.sources.get(build.source)
        options = "--rebuild" if source is not None and source.builder else "--build --rebuild"
        command = f"stackd sync {build.source} {options} --wait --stack {build.stack}"
        users.setdefault((tag, command), []).extend(f"{build.stack}_{service}" for service in _services_from(view, build))
    for (tag, command), services in sorted(users.items()):
        yield NewerImageView(image=tag, services=tuple(sorted(set(services))), command=command, is_base=True)


def _services_from(view: View, build: Build) -> Iterator[str]:
    """Yield the services of a build, and of the builds that use its image."""
    current = [other for other in builds_of(view, build.source) if other.is_current and other.stack == build.stack]
    affected = dependent_inputs({other.inputs: other.recipe for other in current}, build.inputs)
    for other in current:
        if other.inputs in affected:
            yield from other.services
