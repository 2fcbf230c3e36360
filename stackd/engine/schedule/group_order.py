"""The order in which groups of pending tasks choose their nodes: those with the fewest choices first.

It doesn't depend on IDs, which differ between a plan and its deployment.

The scheduler never makes room by stopping other tasks, which may be serving.
"""

from __future__ import annotations

from stackd.base.ids import ServiceId, SpecDigest
from stackd.engine.slots.slots import node_matches
from stackd.engine.state.model import Task
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import data_of_task
from stackd.spec.stack import TaskSpec

TaskGroups = dict[tuple[ServiceId, SpecDigest], list[Task]]
"""Pending tasks by service and spec, oldest first."""


def most_constrained_first(view: View, groups: TaskGroups) -> TaskGroups:
    """Sort the groups by age, then by the number of nodes that they can spare, then by their demands, and last by name."""
    if len(groups) <= 1:
        return groups
    matching: dict[tuple[str, ...], int] = {(): len(view.nodes)}

    def spare_nodes(spec: TaskSpec, tasks: list[Task]) -> int:
        if tasks[0].node_id or any(copy.holders for name in data_of_task(view, tasks[0]) for copy in view.copies_of(name)):
            return 0
        constraints, limit = spec.placement.constraints, spec.placement.max_per_node
        if constraints not in matching:
            matching[constraints] = sum(node_matches(view, spec, node.id) for node in view.nodes.values())
        return matching[constraints] - (-(-len(tasks) // limit) if limit else 1)

    def rank(key: tuple[ServiceId, SpecDigest]) -> tuple[tuple[int, ...], str]:
        service, row, tasks = view.services.get(key[0]), view.specs.get(key[1]), groups[key]
        if service is None or row is None:
            return (), ""
        needs = row.spec.reservations
        demands = (-len(needs.generic), not row.spec.container.platform, -needs.memory_bytes, -needs.nano_cpus)
        return (tasks[0].created_at, spare_nodes(row.spec, tasks), *demands), service.name

    return {key: groups[key] for key in sorted(groups, key=rank)}
