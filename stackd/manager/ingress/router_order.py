"""Chooses among the Traefik routers that match a path, as Traefik does: the first by priority whose rule matches. Pure.

stackd departs from that only where it would otherwise lift a protection, and says so.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from stackd.manager.ingress.resolved_route import ResolvedRoute
from stackd.spec.routing.router import Unsupported, is_public_entry_point, is_secure_entry_point

Chain = tuple[ResolvedRoute, ...]
"""The routes that a request is offered to, in order. All but the last match only some `clients`."""

Warn = Callable[[ResolvedRoute, Unsupported], None]


def chain_of(matching: Sequence[ResolvedRoute], warn: Warn) -> Chain:
    """Return the chain for a path that the rules of all `matching` routers accept.

    Traefik has one for each entry point. A protection on the public one applies; otherwise the longest path wins, and then the
    stricter rule.
    """
    ordered = sorted(matching, key=lambda one: (-one.router.rank, not one.protects, one.service.created_at, one.service.id))
    chains = [(exposure, chain) for exposure, routes in _by_entry_point(ordered) if (chain := tuple(_first(routes, warn)))]
    if not chains:
        return ()
    most = max(exposure for exposure, _ in chains)

    def rank(exposure: int, chain: Chain) -> tuple[int, ...]:
        last, protects = chain[-1], any(one.protects for one in chain) or bool(chain[-1].clients)
        return protects and exposure == most, len(last.router.route.path), last.problem is not None, protects, exposure

    _, best = max(chains, key=lambda pair: rank(*pair))
    if any(_effect(chain) != _effect(best) for _, chain in chains):
        message = f"{best[-1].name} has different routers on different entry points, of which only one applies"
        warn(best[-1], Unsupported(message, "give each router its own host name, or remove one"))
    return best


def _by_entry_point(routes: Sequence[ResolvedRoute]) -> Iterator[tuple[int, list[ResolvedRoute]]]:
    """Yield the routers that Traefik compares with each other, and a number that is highest for public HTTPS."""
    names = {name for one in routes for name in one.router.entry_points or ("web",)}
    for name in sorted(names):
        own = [one for one in routes if name in (one.router.entry_points or (name,))]
        for has_tls in (True, False):
            group = [one for one in own if (one.router.terminates_tls or is_secure_entry_point(name)) == has_tls]
            yield 2 * is_public_entry_point(name) + has_tls, group


def _first(routes: Sequence[ResolvedRoute], warn: Warn) -> Iterator[ResolvedRoute]:
    """Yield the routers up to the first that matches all clients."""
    for position, one in enumerate(routes):
        later = [other for other in routes[position + 1 :] if not other.clients]
        usable = next((other for other in later if not other.router.unusable), None)
        if one.router.unusable is not None:
            is_next = usable is not None and all(
                other.enforces(one) for other in routes[position + 1 : routes.index(usable) + 1]
            )
            if is_next:
                continue
            one = one._replace(problem=one.router.unusable)
        elif (longer := next((other for other in later if _yields_to(one, other)), None)) is not None:
            message = f"{longer.name} gets requests that Traefik would give to {one.router.label}, whose rule is longer"
            warn(longer, Unsupported(message, "set a priority on one of the two routers"))
            continue
        elif usable is not None and usable.router.rank == one.router.rank and _effect((usable,)) != _effect((one,)):
            message = f"{one.name} has routers with the same priority, of which only one applies"
            warn(one, Unsupported(message, "give the routers different priorities"))
        yield one
        if not one.clients:
            return


def _yields_to(one: ResolvedRoute, other: ResolvedRoute) -> bool:
    """Return True if an open router outranks a more specific or a protected one only by the length of its rule."""
    if one.protects or one.router.priority or other.router.priority or _effect((one,)) == _effect((other,)):
        return False
    own, theirs = len(one.router.route.path), len(other.router.route.path)
    is_exception = bool(one.clients) or one.router.paths != other.router.paths
    return theirs > own or (theirs == own and other.protects and not is_exception)


def _effect(chain: Chain) -> object:
    return [(one.service.id, one.port, one.clients, one.rules, one.problem) for one in chain]
