"""The part of the cluster status that covers every stack and service. It is memoized for each stack (design/sources)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from stackd.api.views import StackView
from stackd.base.ids import ServiceId
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.slots.health import ServiceCondition, service_condition
from stackd.engine.state.model import Service, Source, Stack
from stackd.engine.state.routes.lookups import label_fault, routes_of
from stackd.engine.state.sources.stack_sources import ViewWithSource, sources_of_stacks
from stackd.engine.state.view import View
from stackd.manager.ingress.resolve import LocalResolver, NeedsOtherServices, RouteResolver
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.routes.ingress import route_warnings
from stackd.manager.views.routes.recovery import last_error_at
from stackd.manager.views.services.ports import routed_ports, silent_task, unserved_ports
from stackd.manager.views.services.problems import Troubles, service_problem
from stackd.manager.views.sources.reasons import stacks_with_reasons
from stackd.manager.views.stacks.listing import stack_view
from stackd.manager.views.stacks.sharing import sharing_stacks


class Overview(NamedTuple):
    """The stacks to list, the services that may have a problem, and the health diagnoses of those services."""

    stacks: tuple[StackView, ...]
    services: list[Service]
    troubles: Troubles


class _Summary(NamedTuple):
    """The API representation of one stack, computed without regard to other stacks, and the health diagnoses of its services.

    `is_quiet`: no service has a problem, unless one of the `routes` answers with errors. `has_route_warnings` is None if that
    depends on other stacks.
    """

    shown: StackView
    troubles: dict[ServiceId, ServiceCondition | None]
    routes: frozenset[str]
    is_quiet: bool
    has_route_warnings: bool | None


def overview_of(show: ContainedViews, troubles: Troubles | None = None) -> Overview:
    """Return the overview of all stacks. `troubles` has the diagnoses of all services, if the caller has computed them."""
    view = show.view
    if troubles is not None or show.has_faults():  # a fault is cleared only by repeating the work that failed
        troubles = show.conditions() if troubles is None else troubles
        return Overview(show.stacks(troubles), list(view.services.values()), troubles)
    rows = show.shown_stacks()
    sources = sources_of_stacks(view, {row.name: row.owner.source for row in rows})
    summaries = view.memoized(_summarize, {row.name: (row, sources[row.name]) for row in rows})
    failing = {name for name, series in show.activity.routes.items() if last_error_at(series)}
    quiet = {name for name, one in summaries.items() if one is not None and one.is_quiet and not failing & one.routes}
    known = dict(pair for name, one in summaries.items() if one and name not in quiet for pair in one.troubles.items())
    services = [row for row in view.services.values() if row.stack not in quiet or row.one_off is not None]
    known |= {row.id: show.condition(row) for row in services if row.id not in known}
    affected = show.whole("the shared routes and volumes", lambda: _affected_stacks(view, summaries), lambda _: set(summaries))
    affected.update(show.behind)
    affected |= show.whole("the stacks that wait", lambda: stacks_with_reasons(view), lambda _: set(summaries))

    def shown(row: Stack, summary: _Summary | None) -> StackView:
        if summary is None or row.name in affected:
            return show.stack(row, known if summary is None else summary.troubles)
        return summary.shown

    return Overview(tuple(map(shown, rows, summaries.values(), strict=True)), services, known)


def _summarize(view: View, stack: Stack, source: Source | None) -> _Summary | None:
    """Return the summary of a stack, or None after an internal error, which `ContainedViews` then repeats and records."""
    view = ViewWithSource(view, source)
    try:
        services = view.services_of_stack(stack.name)
        troubles = {row.id: service_condition(view, row) for row in services}
        shown = stack_view(view, stack, list(troubles.values()), behind={}, alone=True)
        encode((shown, troubles))
        routes = frozenset(str(route) for row in services for route in routes_of(view, row))
        has_problem = any(troubles.values()) or any(
            service_problem(view, row, None) or label_fault(view, row) for row in services
        )
        resolver = LocalResolver(view)
        try:
            has_route_warnings = any(route_warnings(view, stack.name, resolver))
            has_problem = has_problem or any(_may_have_port_problem(view, row, resolver) for row in services)
        except NeedsOtherServices:
            return _Summary(shown, troubles, routes, is_quiet=False, has_route_warnings=None)
    except Exception:
        return None
    return _Summary(shown, troubles, routes, is_quiet=not has_problem, has_route_warnings=has_route_warnings)


def _may_have_port_problem(view: View, service: Service, resolver: RouteResolver) -> bool:
    """Return False if `port_problems` has none for a service, whatever the time is."""
    if unserved_ports(view, service, routed_ports(view, service, resolver)):
        return True
    return silent_task(view, service, Instant(0)) is not None


def _affected_stacks(view: View, summaries: Mapping[str, _Summary | None]) -> set[str]:
    """Return the stacks whose volumes and routes may cause a warning."""
    warned = {name for name, one in summaries.items() if one is not None and one.has_route_warnings}
    undecided = tuple(name for name, one in summaries.items() if one is not None and one.has_route_warnings is None)
    return warned | sharing_stacks(view) | view.memoized(_with_route_warnings, {"": (undecided,)})[""]


def _with_route_warnings(view: View, stacks: tuple[str, ...]) -> set[str]:
    resolver = RouteResolver(view)
    return {stack for stack in stacks if _has_route_warnings(view, stack, resolver)}


def _has_route_warnings(view: View, stack: str, resolver: RouteResolver) -> bool:
    try:
        return any(route_warnings(view, stack, resolver))
    except Exception:  # `ContainedViews` repeats it, and records the error under the stack's name
        return True
