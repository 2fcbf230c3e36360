"""Puts the host names that are down at the start of the problems that keep them down. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.api.views import ACT, ProblemView
from stackd.engine.state.routes.lookups import has_ingress_node, routes_of
from stackd.engine.state.view import View
from stackd.manager.views.needed_outages import is_down
from stackd.manager.views.services.failures import SERVICE_FAILURES


def lead_with_outages(view: View, problems: Sequence[ProblemView]) -> list[ProblemView]:
    """Return the same problems, with their `down` routes named first. Alerts fold a failed release into its main problem, so
    that one also names the routes of its consequences.
    """
    if not has_ingress_node(view):
        return list(problems)
    outages = [problem.down or _unserved_routes(view, problem) for problem in problems]
    by_failure: dict[str, list[str]] = {}
    for problem, routes in zip(problems, outages, strict=True):
        if problem.is_consequence:
            by_failure.setdefault(problem.failure, []).extend(routes)
    described = []
    for problem, routes in zip(problems, outages, strict=True):
        if not problem.is_consequence:
            routes = (*routes, *by_failure.get(problem.failure, ()))
        described.append(_with_outage(problem, tuple(dict.fromkeys(routes))))
    return described


def without_outage(problem: ProblemView) -> str:
    """Return the part of a problem's summary that stays the same when its routes go down or come back."""
    return problem.what.removeprefix(_lead(problem.down))


def _unserved_routes(view: View, problem: ProblemView) -> tuple[str, ...]:
    if problem.level != ACT or problem.expected or problem.kind not in SERVICE_FAILURES:
        return ()
    service = view.service_named(problem.subject)
    if service is None or not is_down(view, service):
        return ()
    return tuple(str(route) for route in routes_of(view, service) if not route.redirect)


def _with_outage(problem: ProblemView, routes: tuple[str, ...]) -> ProblemView:
    return replace(problem, what=_lead(routes) + problem.what, down=routes)


def _lead(routes: Sequence[str]) -> str:
    match routes:
        case []:
            return ""
        case [only]:
            return f"{only} is down: "
        case [first, second]:
            return f"{first} and {second} are down: "
        case _:
            return f"{routes[0]} and {len(routes) - 1} more routes are down: "
