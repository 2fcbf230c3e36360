"""Finds the hazards that a stack would have on a new public server, for the commands that run before there is one. Pure."""

from __future__ import annotations

from stackd.engine.state.store import Store
from stackd.manager.views.hazards.databases import find_second_servers
from stackd.manager.views.hazards.definitions import written_definition
from stackd.manager.views.hazards.open_ports import unaddressed_port_hazards
from stackd.manager.views.hazards.routes import served_route_hazards
from stackd.spec.hazards import Hazard
from stackd.spec.stack import StackSpec


def foreseen_hazards(stack: StackSpec) -> list[Hazard]:
    """Return a stack's hazards in a cluster that has an entry node and a public address, and nothing else."""
    definition = written_definition(stack, "")
    view = Store().view
    return [
        *unaddressed_port_hazards(view, definition, serves_routes=True),
        *served_route_hazards(view, definition),
        *find_second_servers(view, definition),
    ]
