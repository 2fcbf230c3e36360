"""A stack as it runs, and as its release defines it. A change by hand or a failure may have parted them. No I/O."""

from __future__ import annotations

from typing import NamedTuple

from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.view import View
from stackd.manager.views.hazards.definitions import Definition, definition_of, running_definition


class PresentVersions(NamedTuple):
    """The versions against which a change of a stack is compared."""

    view: View
    stack: str

    def definitions(self) -> list[Definition]:
        versions = [running_definition(self.view, self.stack)]
        if (release := current_manifest(self.view, self.stack)) is not None:
            versions.append(definition_of(self.view, release, {}))
        return versions

    def running(self, key: str) -> list[Service]:
        """Return the newest version of the service `key` of the stack's file, and then the one that is being rolled out."""
        service = self.view.service_named(f"{self.stack}_{key}")
        return [] if service is None else [service.submitted, service]

    def released(self, key: str) -> list[ServiceManifest]:
        release = current_manifest(self.view, self.stack)
        return [] if release is None else [service for service in release.services if service.name == key]
