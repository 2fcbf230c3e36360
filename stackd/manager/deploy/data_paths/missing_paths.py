"""Lists the host paths that a deployment begins to mount and no node will create, and describes the missing ones. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from stackd.api.views import WarningView
from stackd.base.ids import NodeId
from stackd.engine.state.nodes.constraints import matches
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import host_folders
from stackd.manager.core.lookup import node_name
from stackd.manager.deploy.staging import PreparedStacks
from stackd.manager.views.hazards.definitions import DefinedService, definition_of, running_definition
from stackd.spec.names import scoped
from stackd.spec.resolve.git_mounts import is_file_name
from stackd.spec.stack import ServiceMode

NODES_ASKED = 16
"""Maximum number of nodes that a plan asks for one path. It says nothing about a service that may run on more."""


class NeededPath(NamedTuple):
    """A host path without which the tasks of `service` are rejected, and the nodes on which they may run."""

    path: str
    service: str
    nodes: tuple[NodeId, ...]


def needed_paths(view: View, prepared: PreparedStacks) -> Iterator[NeededPath]:
    specs = {row.digest: row for row in prepared.specs}
    for manifest in prepared.manifests:
        services = definition_of(view, manifest, specs).services
        running = running_definition(view, manifest.name).services
        settled = {mount.source for service in running for mount in host_folders(service.task)}
        for service in services:
            settled.update(service.settings.new_folders)
            settled.update(mount.source for mount in host_folders(service.task) if mount.create_host_path)
        for service in services:
            paths = {mount.source for mount in host_folders(service.task) if "{{" not in mount.source} - settled
            is_idle = service.settings.mode is ServiceMode.REPLICATED and not service.settings.replicas
            if paths and not is_idle and 0 < len(nodes := _nodes_for(view, service)) <= NODES_ASKED:
                yield from (NeededPath(path, scoped(manifest.name, service.name), nodes) for path in sorted(paths))


def _nodes_for(view: View, service: DefinedService) -> tuple[NodeId, ...]:
    constraints = service.task.placement.constraints
    ready = (status for status in view.node_statuses.values() if status.state is NodeState.READY)
    return tuple(status.id for status in ready if (node := view.nodes.get(status.id)) and matches(constraints, node, status))


def missing_path_warning(view: View, needed: NeededPath) -> WarningView:
    where = node_name(view, needed.nodes[0]) if len(needed.nodes) == 1 else "any node that it may run on"
    remedy = "put the file there" if is_file_name(needed.path) else f"run `mkdir -p {shlex.quote(needed.path)}` there"
    return WarningView(
        message=f"{needed.service} can't start: it mounts {needed.path}, which doesn't exist on {where}",
        hint=f"{remedy}, or correct the path",
    )
