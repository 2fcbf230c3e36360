"""Finds the routes that would be open to more visitors than their labels mean, or that nobody could reach. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property

from stackd.engine.state.routes.host_certificates import covering_wildcard, served_certificate
from stackd.engine.state.routes.lookups import cluster_middlewares, has_ingress_node, label_routing, read_labels
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.view import View
from stackd.manager.views.hazards.definitions import DefinedService, Definition
from stackd.manager.views.hazards.wildcard_rules import HostRoute
from stackd.spec.hazards import Hazard
from stackd.spec.names import scoped
from stackd.spec.routing.router import (
    Middleware,
    Router,
    Routing,
    is_below,
    is_public_entry_point,
    is_router_label,
    middleware_key,
    router_of,
)
from stackd.spec.stack import TLS_AUTO, TLS_OFF

ENTRY_POINT = "deploy.route.entry_point"
NO_CERTIFICATE = "deploy.route.no_certificate"
CLEAR_LOGIN = "deploy.route.clear_login"


def route_hazards(view: View, definition: Definition) -> Iterator[Hazard]:
    """Yield the hazards of a stack's routes. Without an entry node, stackd serves none of them."""
    if has_ingress_node(view):
        yield from served_route_hazards(view, definition)


def served_route_hazards(view: View, definition: Definition) -> Iterator[Hazard]:
    routes = _StackRoutes(view, definition)
    for service in definition.services:
        routers = routes.routers(service)
        for router in routers:
            if routes.becomes_public(service, router, routers):
                yield _entry_point_hazard(definition, service, router)
            if routes.is_https_only(service, router, routers) and not routes.can_get_certificate(router.route.host):
                yield _certificate_hazard(view, definition, service, router)
            if routes.takes_logins_in_clear(service, router) and not routes.can_get_certificate(router.route.host):
                yield _clear_login_hazard(view, definition, service, router)


def host_routes(view: View, definition: Definition) -> Iterator[HostRoute]:
    """Yield a stack's routers, each with what its rules do to a visitor."""
    routes = _StackRoutes(view, definition)
    for service in definition.services:
        for router in routes.routers(service):
            is_restricted = routes.restricts_access(service, router)
            is_open = not is_restricted and routes.passes_requests(service, router)
            yield HostRoute(definition.stack, service.name, router, is_restricted, is_open, bool(service.settings.routes))


def protected_ports(view: View, definition: Definition) -> set[tuple[str, int]]:
    """Return the services and ports to which a route passes only some visitors."""
    routes = _StackRoutes(view, definition)
    return {
        (service.name, router.route.port)
        for service in definition.services
        for router in routes.routers(service)
        if routes.restricts_access(service, router)
    }


class _StackRoutes:
    """The routers and middlewares of one version of a stack. `RouteResolver` reads only what is stored."""

    def __init__(self, view: View, definition: Definition) -> None:
        self._view = view
        self._definition = definition
        self._labels = {service.name: self._read_labels(service) for service in definition.services}

    def _read_labels(self, service: DefinedService) -> Routing:
        cluster = self._view.cluster
        stack = self._definition.stack
        labels = service.settings.labels, service.task.container.labels
        return read_labels(labels, cluster.ingress.default_rule if cluster else "", stack, scoped(stack, service.name))

    def routers(self, service: DefinedService) -> list[Router]:
        """Return the routers that can pass requests to a service."""
        routers = map(router_of, service.settings.routes) if service.settings.routes else self._labels[service.name].routers
        return [router for router in routers if router.unusable is None and router.has_backend]

    def becomes_public(self, service: DefinedService, router: Router, routers: Sequence[Router]) -> bool:
        """Return True if Traefik may have kept a router from the internet, and nothing else does."""
        if _is_public(router) or any(one.rules.allow for one in self._middlewares(service, router)):
            return False
        twins = (other for other in routers if _is_public(other) and _covers(other, router))
        return not self._redirects(service, router) and all(self._redirects(service, twin) for twin in twins)

    def restricts_access(self, service: DefinedService, router: Router) -> bool:
        return any(one.rules.restricts_access for one in self._middlewares(service, router))

    def passes_requests(self, service: DefinedService, router: Router) -> bool:
        """Return False if a router redirects all its visitors, or refuses them because a rule can't be enforced."""
        middlewares = self._middlewares(service, router)
        if any(middleware.problem or middleware.rules.redirects_everything for middleware in middlewares):
            return False
        return not self._redirects(service, router)

    def takes_logins_in_clear(self, service: DefinedService, router: Router) -> bool:
        """Return True if a router asks for a login over plain HTTP while it has no certificate, and no label says so.

        Only Traefik's labels can leave that open. A route is HTTPS-only without `tls: off`, and a Caddy site without `http://`.
        """
        if not router.label or router.asks_for_https or router.declines_tls or self._redirects(service, router):
            return False
        return bool(_logins(self._middlewares(service, router)))

    def _redirects(self, service: DefinedService, router: Router) -> bool:
        """Return True if a router only sends its visitors to HTTPS."""
        return not router.terminates_tls and any(one.redirects_to_https for one in self._middlewares(service, router))

    def is_https_only(self, service: DefinedService, router: Router, routers: Sequence[Router]) -> bool:
        """Return True if a router needs an automatic certificate, because the service doesn't offer the same in plain HTTP."""
        if router.route.tls != TLS_AUTO:
            return False
        logins = _logins(self._middlewares(service, router))
        if service.settings.routes:
            return router.asks_for_https or bool(logins)
        if not router.asks_for_https:
            return False
        twins = (other for other in routers if not other.asks_for_https and str(other.route) == str(router.route))
        return all(self._redirects(service, twin) or _logins(self._middlewares(service, twin)) != logins for twin in twins)

    def can_get_certificate(self, host: str) -> bool:
        """Return True if a host name has a certificate or can get one, here or in a proxy that the cluster trusts."""
        from stackd.ingress.acme_challenges import challenge_for  # lazy imports: `stackd validate` needs no cryptography
        from stackd.security.internal_ca import is_private_name

        view = self._view
        cluster = view.cluster
        if is_private_name(host) or served_certificate(view, host):
            return True
        if cluster is not None and (cluster.ingress.trusted_proxies or (cluster.acme and challenge_for(host, cluster.acme))):
            return True
        origin = origin_of_source(view, self._definition.source)
        if origin is not None and origin.settings.certificate:
            return True
        return not self._hosts_with_secret.isdisjoint((host, covering_wildcard(view, host)))

    @cached_property
    def _hosts_with_secret(self) -> set[str]:
        """Return the host names for which some route brings its own certificate, which serves all their paths."""
        stored = self._view.memoized(_stored_secret_hosts, {"": ()})[""]
        own = (route for service in self._definition.services for route in service.settings.routes)
        others = {host for stack, host in stored if stack != self._definition.stack}
        return others | {route.host for route in own if route.tls not in (TLS_AUTO, TLS_OFF)}

    def _middlewares(self, service: DefinedService, router: Router) -> list[Middleware]:
        """Return a router's middlewares, with those that they chain. One that isn't defined yet is left out."""
        found = [router.inline, router.of_service]
        seen = set()
        for middleware in found:
            for name in middleware.chain:
                if name not in seen and (chained := self._middleware(service, name)) is not None:
                    found.append(chained)
                seen.add(name)
        return found

    def _middleware(self, service: DefinedService, name: str) -> Middleware | None:
        """Look a middleware up in the order of `RouteResolver`."""
        view = self._view
        key = middleware_key(name)
        shared = cluster_middlewares(view).get(key)
        if shared is not None and name.lower().endswith("@file"):
            return shared
        own = dict(self._labels[service.name].middlewares).get(key) or self._stack_middlewares.get(key)
        return own or shared or view.memoized(_stored_middlewares, {"": ()})[""].get((self._definition.source, key))

    @cached_property
    def _stack_middlewares(self) -> dict[str, Middleware]:
        return {name: middleware for routing in self._labels.values() for name, middleware in routing.middlewares}


def _stored_secret_hosts(view: View) -> set[tuple[str, str]]:
    routes = ((service.stack, route) for service in view.services.values() for route in service.settings.routes)
    return {(stack, route.host) for stack, route in routes if route.tls not in (TLS_AUTO, TLS_OFF)}


def _stored_middlewares(view: View) -> dict[tuple[str, str], Middleware]:
    """Return the middlewares in the labels of all services, by source and name."""
    return {
        (source_of(view, service.stack), name): middleware
        for service in view.services.values()
        for name, middleware in label_routing(view, service).middlewares
    }


def _is_public(router: Router) -> bool:
    return not router.entry_points or any(map(is_public_entry_point, router.entry_points))


def _covers(public: Router, internal: Router) -> bool:
    """Return True if a public router gets all requests of an internal one anyway. Its rules then apply (`router_order`)."""
    if public.route.host != internal.route.host or public.route.port != internal.route.port:
        return False
    return public.paths == internal.paths or (not public.paths and is_below(internal.route.path, public.route.path))


def _logins(middlewares: Sequence[Middleware]) -> set[object]:
    return {login for one in middlewares for login in (one.rules.basic_auth, one.rules.forward_auth) if login is not None}


def _entry_point_hazard(definition: Definition, service: DefinedService, router: Router) -> Hazard:
    name = scoped(definition.stack, service.name)
    return Hazard(
        code=ENTRY_POINT,
        subject=str(router.route),
        message=f"{router.route} of {name} asks for the entry point {', '.join(sorted(router.entry_points))}, which may be "
        "internal, but stackd serves every route to all visitors",
        choices=(
            f"to make it public, remove the `entrypoints` label of {router.label}",
            "to keep it internal, give the router an `ipallowlist` middleware",
        ),
        key=f"services.{service.name}",
    )


def _certificate_choices(view: View, definition: Definition, host: str) -> list[str]:
    has_account = view.cluster is not None and view.cluster.acme is not None
    options = [] if has_account else ["--acme-email ADDRESS"]
    if host.startswith("*"):
        options.append("--acme-dns PROVIDER")
    # A poll tries a skipped change again only after a commit.
    then = f", and then `stackd sync {definition.source}`" if definition.source else ""
    return [
        f"run `stackd cluster update {' '.join(options)}`{then}",
        f"if a proxy in front ends TLS, run `stackd cluster update --trusted-proxy-add CIDR`{then}",
    ]


def _clear_login_hazard(view: View, definition: Definition, service: DefinedService, router: Router) -> Hazard:
    route = router.route
    label = f"{router.label}.tls=false" if is_router_label(router.label) else f"{router.label}.entryPoints=http"
    return Hazard(
        code=CLEAR_LOGIN,
        subject=str(route),
        message=f"{route} of {scoped(definition.stack, service.name)} has a login, and can get no certificate, so passwords "
        "would travel in clear text",
        choices=(*_certificate_choices(view, definition, route.host), f"if that is meant, set the label `{label}`"),
        key=f"services.{service.name}",
    )


def _certificate_hazard(view: View, definition: Definition, service: DefinedService, router: Router) -> Hazard:
    route = router.route
    if service.settings.routes:
        plain = "set `tls: off` in the route"
    elif is_router_label(router.label):
        plain = f"give {router.label} only the entry point `web`, and `tls=false` in place of its `tls` labels"
    elif router.label:
        plain = f"set the label `{router.label}.entryPoints=http`"
    else:
        plain = f"write the site as `http://{route.host}`"
    choices = _certificate_choices(view, definition, route.host)
    if not route.users:  # the loader refuses passwords in clear text
        choices.append(f"to serve it in clear text, {plain}")
    return Hazard(
        code=NO_CERTIFICATE,
        subject=str(route),
        message=f"{route} of {scoped(definition.stack, service.name)} needs HTTPS, but can get no certificate",
        choices=tuple(choices),
        key=f"services.{service.name}",
    )
