"""Finds the host folders that stacks of two sources would both write to (design/volumes). Pure.

Only a node can tell a folder from a file, so a path counts once a node has reported it as the data of a service.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator

from stackd.engine.state.model import Service
from stackd.engine.state.nodes.constraints import matches
from stackd.engine.state.sources.ownership import describe_source, source_of
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import writable_folders
from stackd.manager.views.hazards.definitions import DefinedService, Definition
from stackd.spec.hazards import Hazard
from stackd.spec.names import scoped
from stackd.spec.stack import Mount, ServiceSettings
from stackd.spec.volumes.mount_targets import is_database_directory


def folder_hazards(view: View, definition: Definition) -> Iterator[Hazard]:
    """Yield a hazard for each writable mount of a folder that another source writes, on a node where the service may run."""
    for service in definition.services:
        for path, mount in writable_folders(service.task).items():
            if _declares_sharing(service.settings, mount):
                continue
            copies = (copy for copy in view.copies_of(path) if _may_run_at(view, service, copy))
            owners = {source for copy in copies for source in _other_sources(view, definition, copy)}
            if owners:
                # The loader refuses a database's directory in the list.
                shared = "true" if is_database_directory(service.task.container, mount.target) else f"[{mount.target}]"
                yield Hazard(
                    code="volume.other_source",
                    subject=path,
                    message=f"{scoped(definition.stack, service.name)} mounts the host folder {path} writable, although "
                    f"{describe_source(min(owners))} keeps data in it",
                    choices=(
                        "mount another folder",
                        "mount it with `:ro`",
                        f"if both are meant to write there, set `x-stackd: {{volumes: {{shared: {shared}}}}}`",
                    ),
                    key=f"services.{service.name}.volumes.{mount.target}",
                )


def _other_sources(view: View, definition: Definition, copy: Volume) -> Iterator[str]:
    """Yield the other sources that write to a copy. A stack that writes there already ignores those that chose to share it."""
    own = {definition.source}
    if definition.stack in view.stacks:  # an adoption changes nothing about who writes
        own.add(source_of(view, definition.stack))
    writers = [(source_of(view, service.stack), service, mount) for service, mount in _writers(view, copy)]
    is_new = not any(source in own for source, _, _ in writers)
    for source, service, mount in writers:
        if source not in own and (is_new or not _declares_sharing(service.settings, mount)):
            yield source


def _writers(view: View, copy: Volume) -> Iterator[tuple[Service, Mount]]:
    for holder in copy.holders:
        service = view.service_named(holder.service)
        if service is None or service.removing:
            continue
        row = view.specs.get(service.submitted.spec)
        if row is not None and (mount := writable_folders(row.spec).get(copy.name)):
            yield service.submitted, mount


def _may_run_at(view: View, service: DefinedService, copy: Volume) -> bool:
    node = view.nodes.get(copy.node_id)
    status = view.node_statuses.get(copy.node_id)
    return node is not None and status is not None and matches(service.task.placement.constraints, node, status)


def _declares_sharing(settings: ServiceSettings, mount: Mount) -> bool:
    return settings.shares_data or posixpath.normpath(mount.target) in settings.shared_mounts
