"""Finds the hazards that a stack would have on a new public server, for the commands that run before there is one. Pure."""

from __future__ import annotations

from stackd.engine.state.store import Store
from stackd.manager.views.hazards.database_ports import unaddressed_port_hazards
from stackd.manager.views.hazards.definitions import DefinedService, Definition
from stackd.manager.views.hazards.routes import served_route_hazards
from stackd.spec.compose.keys import effective_task
from stackd.spec.hazards import Hazard
from stackd.spec.stack import StackSpec


def foreseen_hazards(stack: StackSpec) -> list[Hazard]:
    """Return a stack's hazards in a cluster that has an entry node and a public address, and nothing else."""
    services = tuple(DefinedService(service.name, effective_task(service), service.settings) for service in stack.services)
    definition = Definition(stack.name, "", services, stack.has_public_ports)
    view = Store().view
    return [*unaddressed_port_hazards(view, definition), *served_route_hazards(view, definition)]
