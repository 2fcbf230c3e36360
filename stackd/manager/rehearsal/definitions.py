"""Finds the version of a stack that a rehearsal copies."""

from __future__ import annotations

from typing import NamedTuple

from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Blob
from stackd.engine.state.view import View
from stackd.engine.state.volumes.stack_data import rehearsal_settings
from stackd.spec.stack import ServiceSpec
from stackd.spec.stack.rehearsal import DEFAULT_TIMEOUT, RehearsalSettings


class Definition(NamedTuple):
    """A stack's services, with the contents of their configs and secrets, and the settings of the rehearsal."""

    services: tuple[ServiceSpec, ...]
    blobs: tuple[Blob, ...]
    settings: RehearsalSettings
    is_encrypted: bool


def definition_in(view: View, stack: str, chosen: RehearsalSettings) -> Definition:
    """Return a stack as it was last submitted to `view`, which may be a dry run's. `chosen` overrides its settings."""
    rows = [row.submitted for row in view.services_of_stack(stack) if not row.removing]
    services = tuple(
        ServiceSpec(name=row.name.removeprefix(f"{stack}_"), task=spec_of(view, row.spec), settings=row.settings)
        for row in rows
    )
    digests = {ref.digest for one in services for ref in (*one.task.container.configs, *one.task.container.secrets)}
    networks = filter(None, (view.networks.get(used.network) for one in services for used in one.task.networks))
    written = rehearsal_settings(view, stack)
    settings = RehearsalSettings(
        services=chosen.services or written.services,
        check=chosen.check or written.check,
        timeout_ns=chosen.timeout_ns or written.timeout_ns or DEFAULT_TIMEOUT,
    )
    blobs = tuple(filter(None, map(view.blobs.get, sorted(digests))))
    return Definition(services, blobs, settings, any(row.spec.is_encrypted for row in networks))
