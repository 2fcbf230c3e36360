"""Lists the objects that a service refers to by name, such as networks, secrets and host names, to decide whether a user who is
limited to some stacks may deploy it.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.engine.admit.references import names_in
from stackd.engine.state.model import Service
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.engine.state.routes.lookups import label_routing, routers_of
from stackd.engine.state.sources.ownership import route_claims, volume_claims
from stackd.engine.state.view import View
from stackd.spec.routing import values
from stackd.spec.routing.router import Middleware, middleware_key
from stackd.spec.stack import TLS_AUTO, TLS_OFF, ExternalKind, TaskSpec

NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3")


class UseKind(enum.StrEnum):
    """The kinds of objects that a service can refer to, such as networks and secrets. The values appear in messages."""

    NETWORK = "network"
    CONFIG = "config"
    SECRET = "secret"
    NETWORK_OWNER = "network of the service"
    VOLUME = "volume"
    BACKUP_COMMAND = "pre-backup command of the volume"
    STORAGE = "external storage"
    HOST = "host name"
    RULE = "proxy rule"
    MIDDLEWARE = "middleware"
    AUTH_HOST = "authentication service"
    MAC_ADDRESS = "MAC address"


class Use(NamedTuple):
    """A reference from a service to another object, such as a network or secret. `key` is the stack file key under the service.
    `detail` tells apart uses of the same name, and may contain passwords.
    """

    kind: UseKind
    name: str
    key: str = ""
    detail: object = None

    @property
    def target(self) -> tuple[UseKind, str, object]:
        return self.kind, self.name, self.detail


def uses_of(view: View, service: Service) -> Iterator[Use]:
    """Yield the objects that one version of a service refers to, such as networks, secrets and host names."""
    if (row := view.specs.get(service.spec)) is not None:
        for kind in ExternalKind:
            names = names_in(row.spec, kind) - (PREDEFINED if kind is ExternalKind.NETWORK else set())
            yield from (Use(UseKind(kind.value), name, f"{kind}s") for name in sorted(names))
        yield from _external_storage(row.spec)
        if row.spec.network_of:
            yield Use(UseKind.NETWORK_OWNER, view.full_service_name(service.stack, row.spec.network_of), "network_mode")
        yield from (Use(UseKind.MAC_ADDRESS, one.mac_address, "mac_address") for one in row.spec.networks if one.mac_address)
    backup = service.settings.backup
    for claim in volume_claims(view, service):
        yield Use(UseKind.VOLUME, claim.name, f"volumes.{claim.target}")
        if backup is not None and backup.before:  # a node runs it in any task that mounts the volume
            yield Use(UseKind.BACKUP_COMMAND, claim.name, "x-stackd.backup", backup.before)
    yield from _routing_uses(view, service)


def middlewares_of(view: View, service: Service) -> set[str]:
    """Return the names of the HTTP proxy middlewares that a service's labels define."""
    return {name for name, _ in label_routing(view, service).middlewares}


def dns_names_of(view: View, service: Service) -> set[str]:
    """Return the DNS names by which the URL of a forward-auth middleware can refer to a service."""
    row = view.specs.get(service.spec)
    aliases = [alias for network in row.spec.networks for alias in network.aliases] if row is not None else []
    hosts = (claim.route.host for claim in route_claims(view, service))
    return {name.lower() for name in (service.name, service.name.removeprefix(f"{service.stack}_"), *aliases, *hosts)}


def middleware_uses(middleware: Middleware, key: str = "") -> Iterator[Use]:
    """Yield the objects that an HTTP proxy middleware refers to: other middlewares, a secret, and an authentication service."""
    rules = middleware.rules
    yield from (Use(UseKind.MIDDLEWARE, middleware_key(name), key) for name in middleware.chain)
    if rules.basic_auth is not None and rules.basic_auth.secret:
        yield Use(UseKind.SECRET, rules.basic_auth.secret, key)
    if rules.forward_auth is not None:
        with suppress(StackdError):  # a route with an invalid URL is not served
            yield Use(UseKind.AUTH_HOST, values.url(rules.forward_auth.url).host.removeprefix("tasks."), key)


def _external_storage(spec: TaskSpec) -> Iterator[Use]:
    """Yield the volumes whose data is not identified by their name, such as NFS exports. Host paths have an allowlist."""
    for mount in spec.container.mounts:
        options = dict(mount.driver_options)
        is_remote = options.get("type", "") in NETWORK_FILE_SYSTEMS
        if is_remote or (options and mount.driver not in ("", "local")):
            yield Use(UseKind.STORAGE, mount.source, f"volumes.{mount.target}", (mount.driver, mount.driver_options))


def _routing_uses(view: View, service: Service) -> Iterator[Use]:
    """Yield the host names and other objects that a service's HTTP routes refer to. Labels always count, because a proxy other
    than stackd's may read them.
    """
    labelled = label_routing(view, service)
    key = "x-stackd.route" if service.settings.routes else "deploy.labels"
    for router in (*routers_of(view, service), *labelled.routers):
        route = router.route
        if route.host:
            yield Use(UseKind.HOST, route.host, key)
        if router.unusable is not None:
            yield Use(UseKind.RULE, router.unusable.message, key, _labels_of(view, service))
        if route.tls not in (TLS_AUTO, TLS_OFF):
            yield Use(UseKind.SECRET, route.tls, key)
        yield from middleware_uses(router.inline, key)
        yield from middleware_uses(router.of_service, key)
    for _, middleware in labelled.middlewares:
        yield from middleware_uses(middleware, "deploy.labels")


def _labels_of(view: View, service: Service) -> object:
    row = view.specs.get(service.spec)
    return service.settings.labels, row.spec.container.labels if row is not None else ()
