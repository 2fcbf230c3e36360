"""The finders of hazards, and the hazards of what runs.

To stop a new kind of hazard, write a function that finds it in a definition, and add it to `FINDERS`. The gate, `plan` and
`status` then all know it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from stackd.engine.state.view import View
from stackd.manager.views.hazards.backup_folders import find_unnamed_folders
from stackd.manager.views.hazards.databases import find_second_servers
from stackd.manager.views.hazards.definitions import Definition, running_definition
from stackd.manager.views.hazards.folders import folder_hazards
from stackd.manager.views.hazards.later_images import find_outdated_images
from stackd.manager.views.hazards.neighbours import Neighbours
from stackd.manager.views.hazards.open_ports import open_port_hazards
from stackd.manager.views.hazards.other_environments import running_crossings
from stackd.manager.views.hazards.routes import route_hazards
from stackd.spec.hazards import Hazard, distinct

Finder = Callable[[View, Definition], Iterable[Hazard]]
"""A pure function of the present state and one version of a stack."""

FINDERS: tuple[Finder, ...] = (
    open_port_hazards,
    find_second_servers,
    folder_hazards,
    route_hazards,
    find_unnamed_folders,
    find_outdated_images,
)


def hazards_of(view: View, definition: Definition, neighbours: Neighbours | None = None) -> list[Hazard]:
    """Return all hazards of one version of a stack. By default, its `neighbours` are the stacks as they run."""
    return [*_own_hazards(view, definition), *(neighbours or Neighbours(view)).hazards_of(definition)]


def _own_hazards(view: View, definition: Definition) -> list[Hazard]:
    return [hazard for find in FINDERS for hazard in find(view, definition)]


def running_hazards(view: View, name: str) -> tuple[Hazard, ...]:
    """Return the hazards that a stack runs with, but not those of `neighbours`. A source reports those of its files itself."""
    stack = view.stacks.get(name)
    if stack is None:
        return ()
    hazards = list(running_crossings(view, stack))
    if stack.preview is not None:
        return tuple(hazards)
    hazards += _own_hazards(view, running_definition(view, name))
    if not stack.owner.source:
        hazards += stack.file_hazards or ()
    return tuple(distinct(hazards))
