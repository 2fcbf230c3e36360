"""Decides which of a project's missing folders a node may create (design/volumes). Pure."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.spec.names import scoped
from stackd.spec.stack import ServiceSpec, StackSpec


def creatable_folders(view: View, service: Service) -> tuple[str, ...]:
    """Return the service's `new_folders` that no node has had. An empty one would hide that its data is lost, or elsewhere."""
    return tuple(path for path in service.settings.new_folders if not any(copy.since for copy in view.copies_of(path)))


def with_noted_folders(view: View, stack: StackSpec) -> StackSpec:
    """Keep the `new_folders` that a stack still mounts. They exist in the project by now, which must not count as a change."""

    def with_noted(service: ServiceSpec) -> ServiceSpec:
        deployed = view.service_named(scoped(stack.name, service.name))
        if deployed is None or not deployed.submitted.settings.new_folders:
            return service
        kept = {mount.source for mount in service.task.container.mounts}.intersection(deployed.submitted.settings.new_folders)
        folders = tuple(sorted(kept.union(service.settings.new_folders)))
        return replace(service, settings=replace(service.settings, new_folders=folders))

    return replace(stack, services=tuple(map(with_noted, stack.services)))
