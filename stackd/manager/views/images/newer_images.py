"""Tells users of newer images, each with the command that deploys it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from stackd.api.views import NewerImageView
from stackd.api.views.status import KeptBuildView
from stackd.engine.state.images.image_pins import tag_users, update_command
from stackd.engine.state.images.local_builds import LocalBuild, is_other_build, reason_to_keep
from stackd.engine.state.model import Service
from stackd.engine.state.model.builds import Build
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.view import View
from stackd.spec.builds.recipe import dependent_inputs


def services_by_stack(view: View, names: Iterable[str]) -> list[list[Service]]:
    """Return the services with these names, in one list for each stack."""
    by_stack: dict[str, list[Service]] = {}
    for service in filter(None, map(view.service_named, names)):
        by_stack.setdefault(service.stack, []).append(service)
    return list(by_stack.values())


def newer_image_views(view: View, newer: Mapping[str, tuple[str, ...]]) -> Iterator[NewerImageView]:
    """Yield a notice for each moved tag and each stack among its services, so that a command stays within its stack."""
    for image, names in newer.items():
        for services in services_by_stack(view, names):
            behind = tuple(service.name for service in services)
            yield NewerImageView(image=image, services=behind, command=update_command(view, image, services))


def describe_outdated(image: str, names: Iterable[str], reason: str) -> str:
    """Say that a tag has moved without the services `names`. `reason` says which of them is pinned, if any."""
    message = f"the tag {image} has moved to a newer image, which is not deployed to {', '.join(names)}"
    return f"{message}: {reason}" if reason else message


def kept_digest_view(view: View, image: str, services: Sequence[Service], reason: str) -> KeptBuildView:
    """Describe why some services of one stack don't run the image that their tag has in its registry."""
    return KeptBuildView(
        service=services[0].name,
        stack=services[0].stack,
        message=describe_outdated(image, (service.name for service in services), reason),
        hint=f"to deploy it, run `{update_command(view, image, services)}`",
    )


def newer_base_views(view: View, outdated: Iterable[tuple[Build, str]]) -> Iterator[NewerImageView]:
    """Yield a notice for each stack and each moved tag that its builds start from."""
    users: dict[tuple[str, str], list[str]] = {}
    for build, tag in outdated:
        command = rebuild_command(view, build)
        users.setdefault((tag, command), []).extend(f"{build.stack}_{service}" for service in services_from(view, build))
    for (tag, command), services in sorted(users.items()):
        yield NewerImageView(image=tag, services=tuple(sorted(set(services))), command=command, is_base=True)


def rebuild_command(view: View, build: Build) -> str:
    """Return the command that builds a stack's images again on the present images of their bases."""
    source = view.sources.get(build.source)
    options = "--rebuild" if source is not None and source.has_builder else "--build --rebuild"
    return f"stackd sync {build.source} {options} --wait --stack {build.stack}"


def services_from(view: View, build: Build) -> Iterator[str]:
    """Yield the services of a build, and of the builds that use its image."""
    current = [other for other in builds_of(view, build.source) if other.is_current and other.stack == build.stack]
    affected = dependent_inputs({other.inputs: other.recipe for other in current}, build.inputs)
    for other in current:
        if other.inputs in affected:
            yield from other.services


def kept_build_view(view: View, service: Service, build: LocalBuild) -> KeptBuildView:
    """Describe why a service doesn't run `build`, with the command that deploys it."""
    reason = reason_to_keep(view, service, build) or "it hasn't been updated since the new build"
    behind = [user for user, spec in tag_users(view, service, build.image) if is_other_build(spec, build)]
    return KeptBuildView(
        service=service.name,
        stack=service.stack,
        message=f"{service.name} keeps an older build of {build.image}: {reason}",
        hint=f"to deploy the new build, run `{update_command(view, build.image, behind or [service])}`",
    )


def kept_build_warnings(view: View, service: Service, build: LocalBuild | None) -> list[str]:
    """Return the warning for a command that will leave a service on its recorded build instead of `build`, if it will."""
    row = view.specs.get(service.spec)
    if build is None or row is None or not is_other_build(row.spec, build) or not reason_to_keep(view, service, build):
        return []
    kept = kept_build_view(view, service, build)
    return [f"{kept.message}; {kept.hint}"]
