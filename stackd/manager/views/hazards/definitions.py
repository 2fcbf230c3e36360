"""The one form of a stack that the finders of hazards read, made from a manifest or from the services that run."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from stackd.base.ids import SpecDigest
from stackd.engine.state.model import SpecRow
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.view import View
from stackd.spec.compose.keys import effective_task
from stackd.spec.names import scoped
from stackd.spec.stack import ServiceSettings, StackSpec, TaskSpec


class DefinedService(NamedTuple):
    """One service of a definition. `name` has no stack prefix, as in the stack file."""

    name: str
    task: TaskSpec
    settings: ServiceSettings
    is_stopped: bool = False


class Definition(NamedTuple):
    """One version of a stack. `source` is "" for a stack that is applied by hand."""

    stack: str
    source: str
    services: tuple[DefinedService, ...]
    has_public_ports: bool = False


def definition_of(view: View, manifest: StackManifest, new_specs: Mapping[SpecDigest, SpecRow]) -> Definition:
    """Return the definition in a manifest. `new_specs` has the task specs that the cluster may not have stored yet."""
    services = []
    for service in manifest.services:
        row = new_specs.get(service.spec) or view.specs.get(service.spec)
        if row is not None:
            services.append(DefinedService(service.name, row.spec, service.settings))
    return Definition(manifest.name, manifest.owner.source, tuple(services))


def written_definition(stack: StackSpec, source: str) -> Definition:
    """Return the definition in a loaded stack file, for a caller that doesn't deploy it."""
    services = tuple(DefinedService(service.name, effective_task(service), service.settings) for service in stack.services)
    return Definition(stack.name, source, services, stack.has_public_ports)


def running_definition(view: View, name: str) -> Definition:
    """Return a stack as it runs, with its changes by hand. One that isn't deployed has no services."""
    services = []
    for service in view.services_of_stack(name):
        row = view.specs.get(service.submitted.spec)
        if row is not None and not service.removing:
            short_name = service.name.removeprefix(scoped(name, ""))
            services.append(DefinedService(short_name, row.spec, service.submitted.settings, service.stop is not None))
    stack = view.stacks.get(name)
    if stack is None:
        return Definition(name, "", tuple(services))
    return Definition(name, stack.owner.source, tuple(services), stack.has_public_ports)
