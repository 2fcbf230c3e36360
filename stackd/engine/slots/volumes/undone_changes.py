"""Keeps a source that only undoes a change by hand from giving up the data in a container. Nobody is asked then. Read-only."""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.releases.definitions import as_defined
from stackd.engine.state.view import View
from stackd.engine.state.volumes.given_up_data import adds_second_replica, given_up_folders, needed_data
from stackd.spec.stack import ServiceSettings, TaskSpec


def gives_up_data(view: View, service: Service, defined: TaskSpec, settings: ServiceSettings) -> bool:
    """Return True if a task would lack data once a change by hand is undone. `defined` is the spec of the stack's release."""
    if settings.mode is not service.settings.mode or adds_second_replica(service, settings):
        return any(needed_data(view, service, settings))
    row = view.specs.get(service.submitted.spec)
    if row is not None and as_defined(row.spec, defined) == defined:
        return False
    return any(given_up_folders(view, service, defined, settings))
