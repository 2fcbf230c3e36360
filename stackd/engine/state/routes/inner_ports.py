"""Finds the ports on which an inner tier serves other services (design/releases).

An inner tier has no route and no published port, so only its sockets show where its clients connect.

Other services wait for no such ports, because a metrics port would delay a route that is already served.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.state.model import Service
from stackd.engine.state.routes.listening import IMAGE_PORT, fixed_ports
from stackd.engine.state.routes.port_targets import routed_targets
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.view import View


def is_inner_tier(view: View, version: Service) -> bool:
    """Return True if a service's version is no job, and can be reached only through its networks."""
    row = view.specs.get(version.spec)
    if row is None or version.iteration or row.spec.ports or not row.spec.networks:
        return False
    return not routed_targets(view, version)


def inner_ports(version: Service, status: TaskStatus) -> set[int]:
    """Return the ports on which other services can reach a task of `version`."""
    return fixed_ports(status.listeners, known={*version.settings.exposed_ports, status.image_port})


def numbered_ports(names: Iterable[str]) -> set[int]:
    """Return the ports that stand among a task's served names with their own number."""
    return {int(name) for name in names if name.isdigit()} - {IMAGE_PORT}
