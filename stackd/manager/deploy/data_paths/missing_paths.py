"""Lists the host paths that a deployment begins to mount and no node will create, and describes the missing ones. Pure."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator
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
    follows_compose: bool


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
                name = scoped(manifest.name, service.name)
                yield from (NeededPath(path, name, nodes, bool(service.task.lifecycle)) for path in sorted(paths))


def _nodes_for(view: View, service: DefinedService) -> tuple[NodeId, ...]:
    constraints = service.task.placement.constraints
    ready = (status for status in view.node_statuses.values() if status.state is NodeState.READY)
    return tuple(status.id for status in ready if (node := view.nodes.get(status.id)) and matches(constraints, node, status))


def missing_path_warnings(view: View, missing: Iterable[NeededPath]) -> Iterator[WarningView]:
    """Yield one warning for the paths that the same nodes lack."""
    by_nodes = defaultdict(list)
    for needed in missing:
        by_nodes[needed.nodes].append(needed)
    for nodes, needs in by_nodes.items():
        where = node_name(view, nodes[0]) if len(nodes) == 1 else "any suitable node"
        services = ", ".join(dict.fromkeys(needed.service for needed in needs))
        first, *others = paths = list(dict.fromkeys(needed.path for needed in needs))
        what = f"{first} and {len(others)} more don't" if others else f"{first} doesn't"
        yield WarningView(message=f"{services} can't start: {what} exist on {where}", hint=_remedy(paths, needs))


def _remedy(paths: list[str], needs: list[NeededPath]) -> str:
    files = list(filter(is_file_name, paths))
    folders = [path for path in paths if path not in files]
    steps = []
    if folders:
        steps.append(f"run `mkdir -p {shlex.join(folders)}` there")
    if files:
        steps.append(f"put {', '.join(files)} there")
    remedy = f"{' and '.join(steps)}, or correct the path"
    if files or any(needed.follows_compose for needed in needs):
        return remedy
    return f"write `dialect: compose` in .stackd.yaml or x-stackd to create the folders that Compose would; or {remedy}"
