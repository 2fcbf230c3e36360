"""Decides which volumes with `when_missing: restore` have yet to get their data."""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.values.data_identity import AwaitedRestore
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import backed_up_data
from stackd.engine.state.volumes.copies import unclaimed_copies
from stackd.engine.state.volumes.restore_history import data_history, is_new


def restoring_service(view: View, volume: str) -> Service | None:
    """Return the service that wants a volume restored, unless the volume has data or a user has chosen an empty start."""
    if "{{" in volume or not is_new(view, volume) or unclaimed_copies(view, volume) or volume in data_history(view).decided:
        return None
    for service in (one.submitted for one in view.restoring_services() if not one.removing):
        if (
            service.settings.restores_missing
            and (row := view.specs.get(service.spec))
            and volume in backed_up_data(view, service.name, row.spec, service.settings)
        ):
            return service
    return None


def awaited_restore(view: View, volume: str) -> AwaitedRestore | None:
    return next((one for one in data_history(view).awaited_restores if one.volume == volume), None)


def is_missing(view: View, volume: str) -> bool:
    """Return True if no task may use a volume yet. An answer of its target counts until its service changes."""
    service, awaited = restoring_service(view, volume), awaited_restore(view, volume)
    return service is not None and (awaited is None or awaited.absent_at < service.updated_at)


def open_restores(view: View) -> list[AwaitedRestore]:
    return [one for one in data_history(view).awaited_restores if is_missing(view, one.volume)]
