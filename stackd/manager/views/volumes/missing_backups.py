"""Finds the known databases that have no backup. Their owner may have other copies, so that isn't a problem."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views.status import MissingBackupView
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.engine.state.volumes.stack_data import is_rehearsal_copy
from stackd.manager.volumes.backup_policy import scheduled_backups
from stackd.spec.stack import WhenLost
from stackd.spec.volumes.mount_targets import holds_database


def missing_backups(view: View) -> Iterator[MissingBackupView]:
    scheduled = {backup.copy.key for backup in scheduled_backups(view)}
    names = {holder.service for copy in view.volumes.values() for holder in copy.holders}
    for service in filter(None, map(view.service_named, sorted(names))):
        if (
            service.removing
            or service.iteration
            or service.settings.when_lost is WhenLost.EMPTY
            or _is_temporary(view, service)
        ):
            continue
        copies = _database_copies(view, service)
        if copies and not any(copy.key in scheduled or (copy.backup and copy.backup.at) for copy in copies):
            yield MissingBackupView(service=service.name, stack=service.stack, hint=_remedy(view, copies[0]))


def _is_temporary(view: View, service: Service) -> bool:
    source = view.sources.get(source_of(view, service.stack))
    return (source is not None and source.preview_of is not None) or is_rehearsal_copy(view, service.stack)


def _database_copies(view: View, service: Service) -> list[Volume]:
    spec = spec_of(view, service.spec)
    databases = ServiceData.of(view, service, spec).exclusive.where(
        lambda data: holds_database(spec.container, data.mount.target)
    )
    return [copy for name in sorted(databases.names_on_node) for copy in view.copies_of(name) if copy.holders]


def _remedy(view: View, copy: Volume) -> str:
    key = "set `x-stackd.backup`"
    if is_folder(copy.name):
        key = "list its path in the container under `x-stackd.backup.folders`"
    if view.cluster is not None and view.cluster.backup_targets:
        return key
    return f"add a target with `stackd backup target add`, and {key}"
