"""Keeps the first task of an `external` volume off the nodes that would create it empty (design/volumes)."""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Duration, after
from stackd.engine.schedule.fit import why_unfit
from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.state.dirty import GLOBAL_MODES
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.services.task_waits import VOLUME_MISSING, VOLUME_UNCHECKED
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.engine.state.volumes.external_volumes import must_be_found, nodes_listing

REPORT_TIME = Duration(30 * SECOND)
"""Time within which a node lists a volume that a user has just created. It exceeds the agent's scan interval."""

ExternalVolumes = dict[str, set[NodeId]]
"""The nodes that have each external volume, by its name."""


def find_external_volumes(view: View, service: Service, volumes: tuple[str, ...]) -> ExternalVolumes:
    """Return those of a task's `volumes` that must already exist on its node, unless every node has them."""
    if service.settings.mode in GLOBAL_MODES:
        return {}
    found = {name: nodes_listing(view, name) for name in volumes if must_be_found(view, service, name)}
    return {name: nodes for name, nodes in found.items() if len(nodes) < len(view.node_statuses)}


def nodes_lacking(view: View, external: ExternalVolumes) -> set[NodeId]:
    return {status.id for nodes in external.values() for status in view.node_statuses.values() if status.id not in nodes}


def explain_external(
    draft: Draft, service: Service, task: Task, external: ExternalVolumes, failure: PlacementFailure
) -> PlacementFailure:
    """Name the external volume that keeps a task from a node. Its absence is final once the nodes have had time to report."""
    if not external:
        return failure
    name = min(external, key=lambda name: len(external[name]))
    if external[name]:
        return _explain_unusable_nodes(draft, service, name, sorted(external[name]), failure)
    due = after(task.created_at, REPORT_TIME)
    if draft.now < due:
        draft.wake(due, service.id)
        return PlacementFailure(VOLUME_UNCHECKED, f"no node has reported the external volume {name} yet", lacks_room=False)
    node = node_argument(draft, next(iter(draft.nodes.values())).id) if len(draft.nodes) == 1 else "NODE"
    ways = f"correct its name, create it on a node, or start empty: `stackd volume abandon {name} --to {node}`"
    return PlacementFailure(VOLUME_MISSING, f"no node has the external volume {name}; {ways}", lacks_room=False)


def _explain_unusable_nodes(
    view: View, service: Service, name: str, nodes: list[NodeId], failure: PlacementFailure
) -> PlacementFailure:
    where = ", ".join(node_argument(view, node_id) for node_id in nodes)
    why = why_unfit(view, [service], nodes[0]) or "the task can't run there"
    message = f"the external volume {name} is only on {where}: {why}"
    return PlacementFailure("schedule.volume_elsewhere", message, failure.lacks_room)
