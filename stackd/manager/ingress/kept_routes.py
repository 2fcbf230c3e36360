"""Serves the old routes in place of a redirect that waits for its target's certificate (design/routes). Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from stackd.engine.state.model import Service
from stackd.engine.state.values.held_redirects import HeldRedirect
from stackd.engine.state.view import View
from stackd.manager.ingress.resolved_route import ResolvedRoute
from stackd.spec.stack import Route


def kept_routes(view: View, service: Service) -> Iterator[tuple[HeldRedirect, Route]]:
    """Yield the old routes that still lead to a service, each with the redirect that waits."""
    stack = view.stacks.get(service.stack)
    if stack is None:
        return
    for hold in stack.held_redirects:
        yield from ((hold, entry.route) for entry in hold.kept if entry.service == service.id)


def settle_kept_routes(claims: Sequence[ResolvedRoute]) -> Sequence[ResolvedRoute]:
    """Return the claims on one host name, in which kept routes displace their redirect and yield to any other route.

    If one of them can't be served, as when its secret is gone, the redirect applies.
    """
    kept = {route.key: route for route in claims if route.kept_for is not None}
    if not kept:
        return claims
    current = [route for route in claims if route.kept_for is None]
    if any(route.problem is not None for route in kept.values()):
        return current
    held = {(route.service.stack, route.kept_for.path) for route in claims if route.kept_for is not None}

    def waits(claim: ResolvedRoute) -> bool:
        route = claim.router.route
        return bool(route.redirect) and claim.key in kept and (claim.service.stack, route.path) in held

    served = [route for route in current if not waits(route)]
    taken = {route.key for route in served}
    return [*served, *(route for key, route in kept.items() if key not in taken)]
