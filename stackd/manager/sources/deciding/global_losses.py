"""Finds the global services that a commit's constraints would stop on every node, which amounts to their removal. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.engine.slots.slots import accepts_tasks, is_live, node_matches
from stackd.engine.state.model import Service, SpecRow
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode, TaskSpec


def global_losses(view: View, stacks: Iterable[StackManifest], specs: Iterable[SpecRow]) -> Iterator[tuple[str, str]]:
    """Yield the stack and a description of each service that would lose all its tasks. `specs` has the new task specs."""
    new = {row.digest: row for row in specs}
    for stack in stacks:
        for one in (one for one in stack.services if one.settings.mode is ServiceMode.GLOBAL):
            service, row = view.service_named(f"{stack.name}_{one.name}"), new.get(one.spec) or view.specs.get(one.spec)
            if service is not None and row is not None and _loses_all_nodes(view, service, row.spec):
                constraints = ", ".join(row.spec.placement.constraints)
                yield stack.name, f"every task of {service.name} would stop, because no available node satisfies {constraints}"


def _loses_all_nodes(view: View, service: Service, spec: TaskSpec) -> bool:
    old = view.specs.get(service.submitted.spec)
    if old is None or old.spec.placement.constraints == spec.placement.constraints:
        return False
    used = {task.node_id for task in view.each_task_of_service(service.id) if is_live(task)}
    matching = (node.id for node in view.nodes.values() if node_matches(view, spec, node.id))
    return bool(used) and not any(node in used or accepts_tasks(view, service, spec, (0, node)) for node in matching)
