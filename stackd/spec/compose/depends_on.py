"""Follows the `depends_on` entries of a stack file. Pure."""

from __future__ import annotations

from stackd.spec.document import ServiceDocument, StackDocument
from stackd.spec.stack import DependencyCondition


def all_dependencies(service: ServiceDocument, stack: StackDocument) -> set[str]:
    """Return the names that a service's `depends_on` leads to, directly or not. The stack may lack optional ones."""
    found = set[str]()
    left = list(service.depends_on)
    while left:
        name = left.pop()
        if name not in found and name in stack.services:
            left += stack.services[name].depends_on
        found.add(name)
    return found


def awaited_to_complete(stack: StackDocument) -> set[str]:
    """Return the names of the services that others await with `service_completed_successfully`."""
    return {
        name
        for service in stack.services.values()
        for name, dependency in service.depends_on.items()
        if dependency is not None and dependency.condition == DependencyCondition.COMPLETED
    }
