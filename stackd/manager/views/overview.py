"""The part of the cluster status that covers every stack and service. It is memoized for each stack (design/sources)."""

from __future__ import annotations

from typing import NamedTuple

from stackd.api.views import StackView
from stackd.base.ids import ServiceId
from stackd.base.records import encode
from stackd.engine.slots.health import ServiceCondition, service_condition
from stackd.engine.state.model import Service, Stack
from stackd.engine.state.routes.lookups import label_fault, label_routing
from stackd.engine.state.sources.ownership import volume_claims
from stackd.engine.state.view import View
from stackd.manager.ingress.resolve import RouteResolver
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.routes.ingress import route_warnings
from stackd.manager.views.services.ports import unserved_ports
from stackd.manager.views.services.problems import Troubles, service_problem
from stackd.manager.views.stacks.listing import stack_view
from stackd.manager.views.stacks.sharing import sharing_warnings
from stackd.spec.routing.router import Routing


class Overview(NamedTuple):
    """The stacks to list, the services that may have a problem or a route, and the health diagnoses of those services."""

    stacks: tuple[StackView, ...]
    services: list[Service]
    troubles: Troubles


class _Summary(NamedTuple):
    """The API representation of one stack, computed without regard to other stacks, and the health diagnoses of its services.

    `is_quiet`: no service has a problem or a route. `is_alone`: no service has a volume or a route, so the stack's warnings
    don't depend on other stacks.
    """

    shown: StackView
    troubles: dict[ServiceId, ServiceCondition | None]
    is_quiet: bool
    is_alone: bool


def overview_of(show: ContainedViews, troubles: Troubles | None = None) -> Overview:
    """Return the overview of all stacks. `troubles` has the diagnoses of all services, if the caller has computed them."""
    view = show.view
    if troubles is not None or show.has_faults():  # a fault is cleared only by repeating the work that failed
        troubles = show.conditions() if troubles is None else troubles
        return Overview(show.stacks(troubles), list(view.services.values()), troubles)
    rows = show.shown_stacks()
    summaries = view.memoized(_summarize, {row.name: (row,) for row in rows})
    quiet = {name for name, one in summaries.items() if one is not None and one.is_quiet}
    known = dict(pair for one in summaries.values() if one is not None and not one.is_quiet for pair in one.troubles.items())
    services = [row for row in view.services.values() if row.stack not in quiet or row.one_off is not None]
    known |= {row.id: show.condition(row) for row in services if row.id not in known}
    related = tuple(row for row in rows if (one := summaries[row.name]) is not None and not one.is_alone)
    affected = view.memoized(_affected_stacks, {"": (related,)})[""]

    def shown(row: Stack, summary: _Summary | None) -> StackView:
        if summary is None or row.name in affected or row.name in show.behind:
            return show.stack(row, known if summary is None else summary.troubles)
        return summary.shown

    return Overview(tuple(map(shown, rows, summaries.values())), services, known)


def _summarize(view: View, stack: Stack) -> _Summary | None:
    """Return the summary of a stack, or None after an internal error, which `ContainedViews` then repeats and records."""
    try:
        services = view.services_of_stack(stack.name)
        troubles = {row.id: service_condition(view, row) for row in services}
        shown = stack_view(view, stack, list(troubles.values()), behind={}, alone=True)
        encode((shown, troubles))
        has_problem = any(troubles.values()) or any(
            service_problem(view, row, None) or unserved_ports(view, row) or label_fault(view, row) for row in services
        )
        has_routes = any(row.settings.routes or label_routing(view, row) != Routing() for row in services)
        has_volumes = any(volume_claims(view, row) for row in services)
    except Exception:
        return None
    return _Summary(shown, troubles, is_quiet=not (has_problem or has_routes), is_alone=not (has_routes or has_volumes))


def _affected_stacks(view: View, stacks: tuple[Stack, ...]) -> set[str]:
    resolver = RouteResolver(view)
    return {stack.name for stack in stacks if not _is_unaffected(view, stack, resolver)}


def _is_unaffected(view: View, stack: Stack, resolver: RouteResolver) -> bool:
    """Return True if a stack's volumes and routes cause neither a warning nor an internal error."""
    try:
        return not (any(sharing_warnings(view, stack.name)) or any(route_warnings(view, stack.name, resolver)))
    except Exception:
        return False
