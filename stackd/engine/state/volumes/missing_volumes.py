"""Decides which volumes with `when_missing: restore` have yet to get their data, as in a rebuilt cluster.

While a volume `is_missing`, its tasks wait. The scheduler chooses a node and records an `AwaitedRestore`, which
`manager.volumes.missing_restores` carries out. If the backup target has no snapshot, the volume starts empty.
"""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.values.data_identity import AwaitedRestore
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_scope import backed_up_data
from stackd.engine.state.volumes.copies import unclaimed_copies
from stackd.engine.state.volumes.restore_history import data_history, is_new


def restoring_service(view: View, volume: str) -> Service | None:
    """Return the service that asks for a volume to be restored, or None if the volume needs no restore."""
    if "{{" in volume:  # only the node can expand a template
        return None
    if not is_new(view, volume):  # a replica already has data in the volume, or has been given a node for it
        return None
    if unclaimed_copies(view, volume):  # the data was already restored, or found on a disk
        return None
    if volume in data_history(view).decided:  # a user has chosen the data, or an empty start
        return None
    for service in view.restoring_services():
        # `submitted` is the service's newest version, even if that version is still queued behind a dependency.
        if not service.removing and _restores_volume(view, service.submitted, volume):
            return service.submitted
    return None


def _restores_volume(view: View, service: Service, volume: str) -> bool:
    """Return True if a service has `when_missing: restore`, and its backups cover the volume."""
    if not service.settings.restores_missing:
        return False
    stored = view.specs.get(service.spec)
    if stored is None:
        return False
    return volume in backed_up_data(view, service.name, stored.spec, service.settings)


def awaited_restore(view: View, volume: str) -> AwaitedRestore | None:
    return next((restore for restore in data_history(view).awaited_restores if restore.volume == volume), None)


def is_missing(view: View, volume: str) -> bool:
    """Return True if no task may use a volume before it is restored."""
    service = restoring_service(view, volume)
    awaited = awaited_restore(view, volume)
    if service is None:
        return False
    if awaited is None:
        return True
    # `absent_at` is 0 at first, so the volume counts as missing. If the backup target has no snapshot, `absent_at` becomes the
    # service's `updated_at`, and the volume may start empty. After a change of the service, the target is searched again.
    return awaited.absent_at < service.updated_at


def open_restores(view: View) -> list[AwaitedRestore]:
    """Return the restores that the scheduler has asked for, and that are still needed."""
    return [restore for restore in data_history(view).awaited_restores if is_missing(view, restore.volume)]
