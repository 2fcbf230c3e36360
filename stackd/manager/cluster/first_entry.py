"""Keeps a cluster's first entry node from publishing the internal routes of stacks that already run. No I/O.

Without an entry node, stackd serves no route, so the gate for hazards has let these stacks pass.
"""

from __future__ import annotations

from stackd.base.errors import Forbidden, Problem
from stackd.engine.state.routes.lookups import has_ingress_node
from stackd.engine.state.view import View
from stackd.manager.views.hazards.definitions import running_definition
from stackd.manager.views.hazards.routes import ENTRY_POINT, served_route_hazards


def check_first_entry(view: View) -> None:
    """Raise Forbidden if a new entry node would be the first, and would serve a router that may be internal."""
    if has_ingress_node(view):
        return
    definitions = (running_definition(view, stack.name) for stack in view.stacks.values())
    hazards = (hazard for definition in definitions for hazard in served_route_hazards(view, definition))
    problems = [Problem(hazard.code, hazard.message, hint=hazard.hint) for hazard in hazards if hazard.code == ENTRY_POINT]
    if problems:
        raise Forbidden(problems)
