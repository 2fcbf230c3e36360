"""Keeps a working route that a release turns into a redirect, until the new host name has its certificate (design/028).

The services keep the routes of their files. The stack stores what `manager.ingress.kept_routes` serves meanwhile.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from stackd.base.time import Instant, after
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Certificate, Cluster, Service, Stack
from stackd.engine.state.routes.host_certificates import covering_wildcard, served_certificate
from stackd.engine.state.routes.lookups import has_ingress_node, routes_of
from stackd.engine.state.values.held_redirects import HELD_REDIRECTS_LEVEL, HeldRedirect, ServiceRoute
from stackd.spec.routing.router import is_below
from stackd.spec.routing.rules import rules_of
from stackd.spec.stack import TLS_AUTO, TLS_OFF, Route, UpdateConfig

_Routes = defaultdict[str, dict[str, ServiceRoute]]
"""The routes of `x-stackd.route` in one stack, by host name and path."""


def hold_redirects(draft: Draft, dirty: Dirty) -> None:
    """Begin, update and end the waits of the stacks that this step concerns."""
    if not draft.supports(HELD_REDIRECTS_LEVEL):
        return
    changed = filter(None, map(draft.services.get, draft.changed(Service)))
    names = {service.stack for service in changed if any(route.redirect for route in service.submitted.settings.routes)}
    marked = filter(None, (draft.services.get(id) or draft.former(Service, id) for id in dirty.services))
    stacks: Iterable[Stack | None] = (draft.stacks.get(service.stack) for service in marked)
    if draft.changed(Certificate) or draft.changed(Cluster):
        stacks = draft.stacks.values()
    names.update(stack.name for stack in stacks if stack is not None and stack.held_redirects)
    for stack in filter(None, map(draft.stacks.get, sorted(names))):
        draft.put(replace(stack, held_redirects=tuple(_Pass(draft, stack).holds())))


class _Pass:
    """One look at the redirects of a stack."""

    def __init__(self, draft: Draft, stack: Stack) -> None:
        self._draft = draft
        self._stack = stack
        services = draft.services_of_stack(stack.name)
        self._services = {service.id: service for service in services if not service.removing}
        self._in_effect = _index(self._services.values())
        self._submitted = _index(service.submitted for service in self._services.values())
        former = filter(None, (draft.former(Service, service.id) for service in services))
        self._former_services = [service for service in former if not service.removing]
        self._former = _index(self._former_services)

    def holds(self) -> Iterator[HeldRedirect]:
        """Yield a record for each redirect that waits, or has waited in vain."""
        stored = {(hold.host, hold.path): hold for hold in self._stack.held_redirects}
        for key, redirect in sorted(self._redirects().items()):
            target = _target_of(redirect.route)
            hold = stored.get(key)
            if self._awaits_certificate(target) and target != redirect.route.host:
                if hold := hold or self._begin(redirect.route, target):
                    yield self._advance(hold, redirect, target)
            elif hold is not None and hold.kept and hold.since:
                self._draft.event("route.redirected", hold.name, f"now redirects to {target}", stack=self._stack.name)

    def _redirects(self) -> dict[tuple[str, str], ServiceRoute]:
        """Return the redirects in effect, and the queued ones: other services may give up their old routes before that."""
        of_hosts = (*self._submitted.values(), *self._in_effect.values())
        routes = (entry for of_host in of_hosts for entry in of_host.values())
        return {(entry.route.host, entry.route.path): entry for entry in routes if entry.route.redirect}

    def _routes_at(self, routes: _Routes, host: str) -> Mapping[str, ServiceRoute]:
        return routes[host] or routes[covering_wildcard(self._draft, host) or host]

    def _awaits_certificate(self, host: str) -> bool:
        """Return True if a host name belongs to the stack, and lacks a certificate that the cluster will try to get."""
        draft = self._draft
        if draft.cluster is None or draft.cluster.acme is None or not has_ingress_node(draft):
            return False
        routes = self._routes_at(self._submitted, host) or self._routes_at(self._in_effect, host)
        if {entry.route.tls for entry in routes.values()} - {TLS_OFF} != {TLS_AUTO}:
            return False
        certificate = served_certificate(draft, host)
        return certificate is None or certificate.until <= draft.now

    def _begin(self, redirect: Route, target: str) -> HeldRedirect | None:
        """Return the record for a redirect that replaces a working route, with all the routes below its path."""
        draft = self._draft
        former = self._former[redirect.host]
        replaced = former.get(redirect.path)
        if replaced is None or replaced.route.redirect or not draft.ledger.running.count(replaced.service):
            return None
        labelled = (service for service in self._former_services if not service.settings.routes)
        if any(route.host == redirect.host for service in labelled for route in routes_of(draft, service)):
            return None  # a router in labels may protect a path, and can't be kept
        kept = tuple(entry for path, entry in sorted(former.items()) if is_below(path, redirect.path))
        return HeldRedirect(host=redirect.host, path=redirect.path, target=target, kept=kept)

    def _advance(self, hold: HeldRedirect, redirect: ServiceRoute, target: str) -> HeldRedirect:
        draft = self._draft
        if target != hold.target:
            hold = replace(hold, target=target, since=Instant(0))
        if hold.kept:
            hold = replace(hold, kept=self._follow_release(hold, redirect.route))
        if not hold.kept or self._in_effect[hold.host].get(hold.path) != redirect:
            return hold
        if not hold.since:
            hold = replace(hold, since=draft.now)
            draft.event("route.kept", hold.name, f"stays until {target} has a certificate", stack=self._stack.name)
        limit = self._services[redirect.service].settings.update.progress_deadline_ns or UpdateConfig().progress_deadline_ns
        deadline = after(hold.since, limit)
        if deadline > draft.now:
            draft.wake(deadline, redirect.service)
            return hold
        draft.event(
            "route.redirected", hold.name, f"now redirects to {target}, which has no certificate", stack=self._stack.name
        )
        return replace(hold, kept=())

    def _follow_release(self, hold: HeldRedirect, redirect: Route) -> tuple[ServiceRoute, ...]:
        """Return the kept routes, adapted to the new name's. The release may have moved a port, renamed a service or protected
        a path.
        """
        kept = {entry.route.path: entry for entry in hold.kept}
        for path, new in self._routes_at(self._in_effect, hold.target).items():
            if new.route.redirect or not is_below(path, hold.path):
                continue
            old = kept.get(path)
            if _may_restrict(new.route):
                kept[path] = replace(new, route=replace(new.route, host=hold.host))
            elif old is not None and (old.service == new.service or old.service not in self._services):
                kept[path] = replace(new, route=replace(old.route, port=new.route.port, http2=new.route.http2))
        if kept[hold.path].service not in self._draft.services:
            return ()
        if redirect.tls == TLS_OFF and any(entry.route.users for entry in kept.values()):
            return ()  # passwords would travel unencrypted
        remaining = (entry for _, entry in sorted(kept.items()) if entry.service in self._draft.services)
        return tuple(replace(entry, route=replace(entry.route, tls=redirect.tls)) for entry in remaining)


def _index(services: Iterable[Service]) -> _Routes:
    routes: _Routes = defaultdict(dict)
    for service in sorted(services, key=lambda service: (service.created_at, service.id)):
        for route in service.settings.routes:
            routes[route.host].setdefault(route.path, ServiceRoute(service=service.id, route=route))
    return routes


def _target_of(redirect: Route) -> str:
    """Return the host name to which a route redirects."""
    if "://" not in redirect.redirect:
        return redirect.redirect
    authority = redirect.redirect.split("/")[2]
    return authority.partition(":")[0].lower()


def _may_restrict(route: Route) -> bool:
    return bool(route.middlewares) or rules_of(route).restricts_access
