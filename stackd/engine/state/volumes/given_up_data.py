"""Decides whether a new version of a service would give up the databases and uploads in its containers. Read-only.

A user is asked before such a change (`manager.deploy.dropped_files`), and stackd makes none by itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.engine.state.model import Service
from stackd.engine.state.nodes.constraints import matches
from stackd.engine.state.values.layers import DataFolder, is_in_any, without_disposable
from stackd.engine.state.view import View
from stackd.engine.state.volumes.outside_data import ContainerData, containers_with_data, is_same_container, mount_for
from stackd.spec.stack import ServiceSettings, TaskSpec


def needed_data(view: View, service: Service, settings: ServiceSettings) -> Iterator[tuple[ContainerData, DataFolder]]:
    """Yield each folder with data in a service's containers, unless `settings` call that data disposable."""
    if service.iteration:
        return  # each run of a job has a new container
    added = set(settings.disposable_paths).difference(service.settings.disposable_paths)
    for container in containers_with_data(view, service):
        for folder in without_disposable(container.folders, settings.disposable_paths):
            if not _may_be_named_by(folder, added):
                yield container, folder


def given_up_folders(
    view: View, service: Service, spec: TaskSpec, settings: ServiceSettings, *, is_recreated: bool = False
) -> Iterator[DataFolder]:
    """Yield the folders whose data the tasks of a new version would have neither in their container nor in a volume.

    `spec` has its tag resolved. With `is_recreated`, the containers are replaced even if their spec stays.
    """
    for container, folder in needed_data(view, service, settings):
        row = view.specs.get(container.spec)
        if row is None:
            yield folder
            continue
        if not _may_stay_on_node(view, container, row.spec, spec):
            yield folder  # only the container's own node can copy from it
            continue
        if not is_recreated and is_same_container(row.spec, spec):
            continue
        if mount_for(folder, spec, {mount.target for mount in row.spec.container.mounts}) is None:
            yield folder


def adds_second_replica(service: Service, settings: ServiceSettings) -> bool:
    return service.submitted.settings.replicas <= 1 < settings.replicas


def _may_stay_on_node(view: View, container: ContainerData, old: TaskSpec, new: TaskSpec) -> bool:
    """Return False if new constraints exclude a container's node. That its old ones do is no effect of the change."""
    node = view.nodes.get(container.node_id)
    status = view.node_statuses.get(container.node_id)
    constraints = new.placement.constraints
    if node is None or status is None or constraints == old.placement.constraints:
        return True
    return matches(constraints, node, status)


def _may_be_named_by(folder: DataFolder, paths: Iterable[str]) -> bool:
    """Return True if a folder's only data is a database that its node hasn't named, and one of `paths` may be its file."""
    return not (folder.databases or folder.has_uploads) and any(is_in_any(path, [folder.path]) for path in paths)
