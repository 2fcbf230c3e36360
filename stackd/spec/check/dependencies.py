"""Checks `depends_on` for undefined services and cycles."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from stackd.spec.document import ServiceDocument, StackDocument
from stackd.spec.nodes import nearest
from stackd.spec.placed import PlacedProblems


def check_dependencies(document: StackDocument, problems: PlacedProblems) -> None:
    services = document.services
    for service in services.values():
        for name, said in service.depends_on.items():
            if name not in services and (said is None or said.required):
                _report_undefined(service, name, document, problems, is_short=said is None)
    for circle in _circles(services):
        path = f"services.{circle[0]}.depends_on"
        message = f"dependency cycle between services: {' -> '.join((*circle, circle[0]))}"
        problems.key_error("spec.dependency.cycle", message, path, "remove one of these dependencies")


def _report_undefined(
    service: ServiceDocument, name: str, document: StackDocument, problems: PlacedProblems, *, is_short: bool
) -> None:
    """Report a dependency on an undefined service.

    The short syntax gives only a warning: Swarm ignores it, so existing files often have unnoticed mistakes there.
    """
    path = f"{service.path}.depends_on"
    near = nearest(name, document.services)
    message = f'{path}: undefined service "{name}"'
    hint = f'did you mean "{near}"?' if near else "remove it, or define the service"
    if name in document.inactive:
        message = f'{path}: the service "{name}" has no active profile'
        hint = "add one of its profiles to COMPOSE_PROFILES, or set required: false"
    if is_short:
        problems.key_warning("spec.dependency.undefined", message, f"{path}.{name}", hint)
    else:
        problems.key_error("spec.reference.undefined", message, f"{path}.{name}", hint)


def _circles(services: Mapping[str, ServiceDocument]) -> Iterator[tuple[str, ...]]:
    """Yield disjoint dependency cycles, each starting with its alphabetically first service."""
    left = {name: [other for other in service.depends_on if other in services] for name, service in services.items()}
    while left := _without_free(left):
        circle = _walk(min(left), left)
        first = circle.index(min(circle))
        yield (*circle[first:], *circle[:first])
        left = {name: others for name, others in left.items() if name not in circle}


def _without_free(left: Mapping[str, list[str]]) -> dict[str, list[str]]:
    """Repeatedly remove services without dependencies. Only cycles and the services that depend on them remain."""
    dependents: dict[str, list[str]] = {}
    counts = dict.fromkeys(left, 0)
    for name, others in left.items():
        for other in others:
            if other in left:
                dependents.setdefault(other, []).append(name)
                counts[name] += 1
    free = [name for name, count in counts.items() if not count]
    while free:
        for name in dependents.get(free.pop(), ()):
            counts[name] -= 1
            if not counts[name]:
                free.append(name)
    return {name: others for name, others in left.items() if counts[name]}


def _walk(start: str, left: Mapping[str, list[str]]) -> list[str]:
    """Follow dependencies from `start` until a service repeats, and return that cycle."""
    way = [start]
    while True:
        following = next(other for other in left[way[-1]] if other in left)
        if following in way:
            return way[way.index(following) :]
        way.append(following)
