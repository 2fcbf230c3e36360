"""Checks `depends_on` for undefined services and cycles, and that `stops_before` names dependencies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from stackd.spec.compose.depends_on import all_dependencies
from stackd.spec.deploy import JOB_MODES, mode_of
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import ServiceDocument, StackDocument
from stackd.spec.nodes import nearest


def check_dependencies(document: StackDocument, problems: PathProblems) -> None:
    services = document.services
    for service in services.values():
        for name, dependency in service.depends_on.items():
            if name not in services and (dependency is None or dependency.required):
                _report_undefined(service, name, document, problems, is_short=dependency is None)
        if service.extension.stops_before:
            _check_stops_before(service, document, problems)
    for cycle in _find_cycles(services):
        path = f"services.{cycle[0]}.depends_on"
        message = f"dependency cycle between services: {' -> '.join((*cycle, cycle[0]))}"
        problems.key_error("spec.dependency.cycle", message, path, "remove one of these dependencies")


def _check_stops_before(service: ServiceDocument, document: StackDocument, problems: PathProblems) -> None:
    path = f"{service.path}.x-stackd.stops_before"
    if mode_of(service) in JOB_MODES:
        message = f"{path} has no effect: a job is left to finish"
        problems.key_warning("spec.key.ignored", message, path, "remove it")
    dependencies = all_dependencies(service, document)
    for name in service.extension.stops_before or ():
        if name not in dependencies:
            message = f'{path}: {service.name} does not depend on "{name}"'
            problems.key_error("spec.reference.undefined", message, path, f"add {name} to depends_on, or remove it here")


def _report_undefined(
    service: ServiceDocument, name: str, document: StackDocument, problems: PathProblems, *, is_short: bool
) -> None:
    """Report that a service's `depends_on` names a service that the stack does not define.

    The list syntax (`is_short`) gives only a warning: Swarm ignores it, so existing files often have unnoticed mistakes there.
    """
    path = f"{service.path}.depends_on"
    near = nearest(name, document.services) if problems.wants_hints else None
    message = f'{path}: undefined service "{name}"'
    hint = f'did you mean "{near}"?' if near else "remove the dependency, or define the service"
    if name in document.inactive:
        message = f'{path}: the service "{name}" has no active profile'
        hint = "add one of its profiles to COMPOSE_PROFILES, or set required: false"
    if is_short:
        problems.key_warning("spec.dependency.undefined", message, f"{path}.{name}", hint)
    else:
        problems.key_error("spec.reference.undefined", message, f"{path}.{name}", hint)


def _find_cycles(services: Mapping[str, ServiceDocument]) -> Iterator[tuple[str, ...]]:
    """Yield disjoint dependency cycles, each starting with its alphabetically first service."""
    remaining = {name: [other for other in service.depends_on if other in services] for name, service in services.items()}
    while remaining := _remove_acyclic(remaining):
        cycle = _walk(min(remaining), remaining)
        first = cycle.index(min(cycle))
        yield (*cycle[first:], *cycle[:first])
        remaining = {name: others for name, others in remaining.items() if name not in cycle}


def _remove_acyclic(remaining: Mapping[str, list[str]]) -> dict[str, list[str]]:
    """Repeatedly remove services without dependencies from the graph. Only cycles and the services that depend on them
    remain.
    """
    dependents: dict[str, list[str]] = {}
    counts = dict.fromkeys(remaining, 0)
    for name, others in remaining.items():
        for other in others:
            if other in remaining:
                dependents.setdefault(other, []).append(name)
                counts[name] += 1
    free = [name for name, count in counts.items() if not count]
    while free:
        for name in dependents.get(free.pop(), ()):
            counts[name] -= 1
            if not counts[name]:
                free.append(name)
    return {name: others for name, others in remaining.items() if counts[name]}


def _walk(start: str, remaining: Mapping[str, list[str]]) -> list[str]:
    """Follow dependencies from `start` until a service repeats, and return that cycle."""
    chain = [start]
    while True:
        following = next(other for other in remaining[chain[-1]] if other in remaining)
        if following in chain:
            return chain[chain.index(following) :]
        chain.append(following)
