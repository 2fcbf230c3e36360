"""Validation of the `depends_on` graph of a stack."""

from __future__ import annotations

from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.model.manifest import StackManifest


def check_dependencies(stack: StackManifest) -> None:
    """Raise Refusal if a required dependency is not in the stack, or if the dependencies form a cycle."""
    needs = {one.name: [dependency.service for dependency in one.settings.depends_on] for one in stack.services}
    triggered = {one.name for one in stack.services if one.settings.run is not None}
    for one in stack.services:
        for dependency in one.settings.depends_on:
            if dependency.service in triggered:
                message = f'{stack.name}_{one.name} depends on "{dependency.service}", which runs on a schedule or by hand'
                raise Refusal("spec.dependency.triggered", message, "remove the dependency")
            if dependency.required and dependency.service not in needs:
                raise Refusal(
                    "deploy.depends.missing",
                    f'{stack.name}_{one.name} depends on "{dependency.service}", which is not in the stack',
                    "add the service, or make the dependency optional with `required: false`",
                )
    if cycle := _find_cycle(needs):
        path = " -> ".join((*cycle, cycle[0]))
        raise Refusal(
            "deploy.depends.cycle", f"dependency cycle in stack {stack.name}: {path}", "remove one of these dependencies"
        )


def _find_cycle(needs: dict[str, list[str]]) -> list[str]:
    """Return the services of the first dependency cycle in order, or an empty list if there is none."""
    free: set[str] = set()
    for start in needs:
        path: list[str] = []
        branches = [iter([start])]
        while branches:
            service = next(branches[-1], None)
            if service is None:
                branches.pop()
                if path:
                    free.add(path.pop())
            elif service in path:
                return path[path.index(service) :]
            elif service in needs and service not in free:
                path.append(service)
                branches.append(iter(needs[service]))
    return []
