"""Desired state of a node that runs the cluster's HTTP reverse proxy (an ingress node): HTTP routes, their backend tasks and
their TLS certificates.

Managers derive it from the replicated state and send it only to ingress nodes, which keep private keys in memory and never on
disk.
"""

from __future__ import annotations

import hashlib

import msgspec

from stackd.base.ids import TaskId
from stackd.base.records import Record
from stackd.engine.state.values import Attachment, IngressSettings
from stackd.spec.routing.router import PathMatch
from stackd.spec.routing.rules import Rules

CANARY_HEADER = "X-Stackd-Canary"
"""Request header that, with the value 1, selects the canary tasks of a route while it has any."""

EXACT_END = "/?"
"""Text that the proxy appends to a request's path before it looks for the longest matching prefix."""


class RouteCell(Record):
    """The requests of a route that competes with Traefik routers (`manager.ingress.host_plan`): those whose path has `prefix`.
    Routes with the same prefix are tried from the highest `step` down to 0, which is the only one without `clients`.
    """

    prefix: str
    step: int = 0
    clients: tuple[str, ...] = ()


class Listener(Record):
    """The port and protocol on which a task serves a route."""

    port: int
    http2: bool = False
    https: bool = False


class RouteBackend(Record):
    """A task to which the ingress proxy forwards HTTP requests, with the task's address on a network that the proxy is also
    attached to. Only tasks with `is_canary` get the requests that have CANARY_HEADER. `listener` is set if the task has another
    version than the route, and listens differently.
    """

    task: TaskId
    address: str
    is_canary: bool = False
    listener: Listener | None = None
    relieves: TaskId | None = None
    """The predecessor whose new requests this task gets."""
    is_outdated: bool = False
    """The task has another version than the route's newest task."""
    is_failing: bool = False
    """The task is unhealthy, so it isn't asked for the assets that another version lacks."""
    has_passed_check: bool = False
    """The task has passed a health check or `x-stackd.ready`. Otherwise the proxy must see it answer before it relieves
    another.
    """
    node: str = ""
    """The ID of the task's node."""
    also_relieves: TaskId | None = None
    """A second predecessor, if the replica was moving to another node."""
    name: str = ""
    release: int = 0
    """The number of the stack's release that brought the task's version, or 0. Like `name`, it labels kept requests."""


class AuthService(Record):
    """The tasks of the service that the ingress proxy asks whether to allow each request of a route (forward
    authentication).
    """

    service: str
    port: int
    https: bool = False
    servers: tuple[RouteBackend, ...] = ()
    waits: bool = False


class IngressRoute(Record):
    """An HTTP route: requests for `host`, at or below `path`, go to `port` of the tasks in `servers`.

    With `secure`, the host is served over HTTPS, and HTTP redirects there once a certificate exists. An empty `service` deletes
    the route. `https` means that the tasks serve TLS. If `status` is set, the proxy answers every request with it.
    """

    host: str
    path: str
    service: str = ""
    port: int = 0
    http2: bool = False
    secure: bool = False
    servers: tuple[RouteBackend, ...] = ()
    match: PathMatch = PathMatch.SEGMENTS
    https: bool = False
    rules: Rules | None = None
    auth: AuthService | None = None
    status: int = 0
    cell: RouteCell | None = None
    """Replaces `path` and `match` in lookups."""
    is_dashboard: bool = False
    """Sends the requests to the node's daemon."""
    waits: bool = False
    """Without `servers`, requests wait for the next task."""
    is_stopped: bool = False
    """A user has stopped the service. Without `servers`, visitors read that the site is under maintenance."""
    is_https_only: bool = False
    """Plain HTTP is refused while the host has no certificate."""
    stack: str = ""

    @property
    def name(self) -> str:
        """Return the route's host name and path as users write them in a stack file."""
        return self.host if self.path == "/" else f"{self.host}{self.path}"

    @property
    def key(self) -> str:
        if self.cell is not None:
            return f"{self.host}{self.cell.prefix}#{self.cell.step}"
        return route_key(self.host, self.path, self.match)

    @property
    def target_key(self) -> str:
        """Return the key of the route's target in HAProxy's maps and logs. It changes when another service gets the route."""
        return hashlib.sha256(f"{self.service} {self.key}".encode(errors="replace")).hexdigest()[:20]

    @property
    def has_rules(self) -> bool:
        """Return True if the ingress proxy must do more for this route than forward requests, such as redirect or authenticate
        them.
        """
        return self.rules is not None or bool(self.status or (self.cell and self.cell.clients))


def route_key(host: str, path: str, match: PathMatch) -> str:
    """Return the key that identifies an HTTP route. An exact-path route and a prefix route for the same path have different
    keys.
    """
    return f"{host}{path}{'?' if match is PathMatch.EXACT else ''}"


def dashboard_route(host: str) -> IngressRoute:
    """Return the route for all paths of the dashboard's host name. Like any exact name, it takes precedence over a wildcard."""
    return IngressRoute(host=host, path="/", service="(dashboard)", port=1, secure=True, is_dashboard=True)


def deleted_route(key: str) -> IngressRoute:
    """Return the record that makes a node delete the route with this key."""
    name, _, step = key.partition("#")
    host, slash, path = name.partition("/")
    if step:
        return IngressRoute(host=host, path="/", cell=RouteCell(prefix=slash + path, step=int(step)))
    match = PathMatch.EXACT if path.endswith("?") else PathMatch.SEGMENTS
    return IngressRoute(host=host, path=slash + path.removesuffix("?"), match=match)


def map_paths(path: str, match: PathMatch) -> list[str]:
    """Return the prefixes under which the proxy finds a route. An exact path also matches with a final slash."""
    ends = (
        (EXACT_END, f"/{EXACT_END}")
        if match is PathMatch.EXACT
        else ("",)
        if match is PathMatch.TEXT and path != "/"
        else ("/",)
    )
    return [f"{path.rstrip('/')}{end}" for end in ends]


class HostCertificate(Record):
    """The TLS certificate chain and private key of a host name, as PEM, sent to nodes that run the ingress proxy. An empty
    `pem` tells them to delete the certificate.
    """

    host: str
    pem: bytes

    def __repr__(self) -> str:
        return f"Chain(host={self.host!r}, pem=<{len(self.pem)} bytes>)"


class ChallengeResponse(Record):
    """The response to an ACME challenge: served by `token` for http-01, or as a certificate for `host` for tls-alpn-01."""

    token: str
    answer: str
    host: str = ""


class ServedWebhook(Record):
    """The webhook of a source. The proxy passes its requests to the node's daemon, whatever routes and rules `host` has."""

    source: str
    host: str
    secret: str

    def __repr__(self) -> str:
        return f"ServedWebhook(source={self.source!r}, host={self.host!r})"


class HealthPlan(Record):
    """The addresses that an entry node probes for its health path.

    - `endpoints` and `hosts`: other nodes' proxies and tasks on the proxy's networks, and the nodes without a proxy. The path
      fails if none of them answers. Both are empty if the node's routes need no other node.
    - `active_proxies`: for a drained node, the proxies of the active ones. The path fails while one of them serves.
    """

    endpoints: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    active_proxies: tuple[str, ...] = ()


class NodeIngress(Record, tag="node-entry"):
    """Message in which a manager tells a node which HTTP routes and TLS certificates its ingress proxy should serve, in full or
    as an update.

      - `ports`: the HTTP and HTTPS ports, or None if the node serves nothing.
      - `attachments`: the proxy's own addresses on the networks of the backend tasks.
      - `complete`: `sites` (routes) and `chains` (certificates) are full lists; otherwise they hold only the changes.
      - `answers`: the responses to all pending ACME challenges.
      - `by_tls`: ACME servers validate with tls-alpn-01 on the HTTPS port.
      - `is_continued`: the next message belongs to the same update, and the proxy must not change before it has arrived.
      - `webhooks`: the webhooks of all sources.
      - `health`: whom to probe for the health path, or None while that is off.
    """

    ports: tuple[int, int] | None
    attachments: tuple[Attachment, ...] = ()
    complete: bool = True
    sites: tuple[IngressRoute, ...] = ()
    chains: tuple[HostCertificate, ...] = ()
    answers: tuple[ChallengeResponse, ...] = ()
    by_tls: bool = False
    settings: IngressSettings = IngressSettings()
    is_continued: bool = False
    webhooks: tuple[ServedWebhook, ...] = ()
    health: HealthPlan | None = None

    @property
    def dashboard_host(self) -> str:
        return next((site.host for site in self.sites if site.is_dashboard), "")


NO_INGRESS = NodeIngress(ports=None)


def merge_ingress_update(known: NodeIngress, message: NodeIngress) -> NodeIngress:
    """Merge a manager's update `message` into the ingress node's desired routes and certificates. The result is complete and
    sorted.
    """
    sites = {} if message.complete else {site.key: site for site in known.sites}
    chains = {} if message.complete else {chain.host: chain for chain in known.chains}
    sites |= {site.key: site for site in message.sites}
    chains |= {chain.host: chain for chain in message.chains}
    return msgspec.structs.replace(
        message,
        complete=True,
        sites=tuple(site for _, site in sorted(sites.items()) if site.service),
        chains=tuple(chain for _, chain in sorted(chains.items()) if chain.pem),
    )
