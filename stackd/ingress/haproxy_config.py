"""HAProxy configuration of the ingress proxy. No I/O.

The file never changes while HAProxy runs. Routes and their rules are map entries (`haproxy_tables`), tasks are servers in
preallocated backends, and certificates are loaded over the runtime socket. `rules.lua` applies the rules.
"""

from __future__ import annotations

import enum
import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import NamedTuple

from stackd.base.own_requests import OWN_USER_AGENT
from stackd.engine.state.routes.request_limits import WAIT_SECONDS, WAITING_IN_ALL, WAITING_PER_ROUTE
from stackd.engine.state.values import IngressSettings
from stackd.engine.state.values.sources import WEBHOOK_PATH
from stackd.ingress import error_pages, health_path
from stackd.ingress.acme_challenges import ACME_TLS_PROTOCOL
from stackd.ingress.desired_state import CANARY_HEADER
from stackd.ingress.haproxy_template import TEMPLATE, TLS_ALPN_TEMPLATE
from stackd.ingress.requests import proxy_lines
from stackd.ingress.requests.records import SLOW_MS
from stackd.ingress.traffic import LATENCY_BOUNDS_MS, STATUS_CLASSES
from stackd.ingress.versions import ASSET_EXTENSIONS
from stackd.util.pinned_code import read_installed

BACKENDS = 400
"""Number of empty backends declared in haproxy.cfg, so that routes can be added without a reload. Each service port with an
HTTP route uses one, and each costs 15 KB.
"""

COMPRESSING_BACKENDS = 150
"""Number of further backends that compress responses. A filter on all backends would slow every request down."""

HTTP2_BACKENDS = 100
"""Number of further backends for HTTP/2 tasks. They cancel an abandoned gRPC call, also behind an internal frontend."""

MAX_CONNECTIONS = 8_000
"""Maximum number of concurrent client connections."""

_INTERNAL_CONNECTIONS = MAX_CONNECTIONS
"""Room for the proxy's connections to itself, which idle clients can't use up. If the host allows too few file descriptors for
all of them, HAProxy starts with those that it gets.
"""

RETRIES = 3
"""Maximum number of further attempts for a request whose task can't be reached, or closes the connection without an answer."""

CONNECT_TIMEOUT_MS = 2_000

UNPROVEN_TIMEOUT_MS = 3_000
"""Time for which the second try of an asset waits for a task that has never answered, and may be loading."""

HTTP2_WINDOW_BYTES = 32 * 1024 * 1024
"""Flow-control window of an HTTP/2 stream. An upload advances by at most this much per round trip. It costs no memory: HAProxy
reads only what it can forward, so TCP limits the data in flight.
"""

REWRITE_BYTES = 8 * 1024
"""The part of HAProxy's buffer that is kept free for headers that the proxy adds."""

VERSION_MAP = "versions.map"
RULE_MAP = "rules.map"
GUARD_MAP = "guards.map"
BACKEND_MAP = "backends.map"
CANARY_MAP = "canaries.map"
TARGET_MAP = "targets.map"
TRUSTED_MAP = "trusted.map"
ROUTE_MAP = "routes.map"
HTTPS_MAP = "secure.map"
CHALLENGE_MAP = "answers.map"
WEBHOOK_MAP = "webhooks.map"

MAPS = (
    VERSION_MAP,
    RULE_MAP,
    GUARD_MAP,
    BACKEND_MAP,
    CANARY_MAP,
    TARGET_MAP,
    TRUSTED_MAP,
    ROUTE_MAP,
    HTTPS_MAP,
    CHALLENGE_MAP,
    WEBHOOK_MAP,
)
"""HAProxy's maps, in the order in which they are updated: whatever a route refers to comes before the route."""

CERTIFICATES, CHALLENGE_CERTIFICATES = "certificates.list", "proofs.list"

SCRIPTS = {name: read_installed(Path(__file__).with_name(name)).decode() for name in ("rules.lua", "waiting.lua")}

SOCKET = "proxy.sock"
CHROOT = "empty"
"""Name of the directory that HAProxy chroots into."""

DASHBOARD_SOCKET = "dashboard.sock"
WEBHOOK_SOCKET = "webhooks.sock"
"""Names of the daemon's sockets in that directory."""

WAITING = "waiting"
"""Name of the backend for routes whose requests wait, and of the backup server that gets a backend's requests when its last
task has crashed. Both lead to WAITING_ADDRESS, which always belongs to the newest process.
"""

MAINTENANCE = "maintenance"
"""Name of the backend for the routes of stopped services."""

SECOND_TRIES = "v0"
"""Name of the backend for the assets that one version lacks. All routes share it, so its servers have the weight 0, and get
only the requests that name them.
"""

_WAITING_SOCKET = "wait.sock"
WAITING_ADDRESS = f"unix@/{_WAITING_SOCKET}"

_TICKET = "%[var(txn.route),field(5,|),concat(|,txn.start),concat(|,txn.timeout)]|{instance}|%rt|%[var(txn.route),field(1,|)]"
"""The text that a request takes to an internal frontend: TARGET|START|TIMEOUT|INSTANCE|NUMBER|BACKEND. Each is unique,
so no request reuses another's internal connection.
"""

_WITH_TICKET = "send-proxy-v2 proxy-v2-options unique-id"

COUNTERS = "counters"
"""Name of the stick table that counts the responses of each route."""

FAILED_ANSWERS = "failed_answers"
"""Name of the stick table that counts the 5xx answers of each server."""

DEPARTED = "departed"
"""Name of the stick table with the address and port of each client that has closed its connection while requests wait."""

READY, LOGGING, KEEPING = ".", "log", "keep"
"""Special key in HAProxy's map of HTTPS hosts. Without it, HAProxy responds with 503 instead of 404. The value LOGGING turns
the access log on, and KEEPING logs only failed and slow requests, for the daemon.
"""

_NOBODY = 65534

_CHECKS = "check inter 30s fastinter 500ms downinter 1s fall 2 rise 1 observe layer4 error-limit 1 on-error mark-down"
"""HAProxy health check options for backend tasks. Managers already decide which tasks get requests, so only unreachable tasks
are checked often: some applications log every check.

A failed connection takes a task out until its next check. A request that was dropped on a reused connection is repeated without
a pause, so it would otherwise spend all its tries on a crashed task, and HAProxy would make the client send it again.
"""

_POOL = "pool-max-conn -1 pool-purge-delay 10ms"
"""Connection pool options. HAProxy closes half of its idle connections to a task at this interval, long before the task would.

A request is lost if the task closes the connection just as it is sent, and a POST can't be retried. HAProxy 2.6 pools no
connections to a dynamic server unless both options are set.
"""

_OWN_CONNECTION = "pool-conn-name var(txn.own_connection)"
"""Server option of HAProxy 3.0 that keeps a request with this variable off the connections that others have used."""

_PROTOCOLS = {"h": " proto h2", "s": " ssl verify none"}

_COMPRESSED_TYPES = (
    "text/html text/plain text/css text/javascript text/xml text/csv text/markdown application/javascript application/json"
    " application/ld+json application/manifest+json application/xml application/rss+xml application/atom+xml"
    " application/xhtml+xml application/wasm image/svg+xml"
)

_TAKE_TASK = """\
  http-response set-var(txn.task) res.hdr(x-stackd-task){condition}
  http-response del-header x-stackd-task{condition}"""
"""Rules of a backend that leads to an internal frontend, which alone knows the task."""

_NAME_TASK = f"""\
  http-response set-var(txn.task,ifnotset) srv_name
  http-after-response set-var(txn.task,ifnotset) srv_name,concat({proxy_lines.UNANSWERED})
  http-after-response set-var(txn.task,ifnotset) str({WAITING}{proxy_lines.UNANSWERED})
  http-after-response set-var(txn.task) var(txn.dropped_by),concat({proxy_lines.UNANSWERED}) \
if {{ var(txn.task) -m end {proxy_lines.UNANSWERED} }}
  http-after-response set-header x-stackd-task %[var(txn.task)]"""
"""Rules with which an internal frontend names the task that has answered, or else the one that has failed to."""

_USE_CANARY = "use_backend %[{canaries}] if {{ req.hdr({header}) -m str 1 }} {{ {canaries} -m found }}"
_USE_ROUTE = "use_backend %[var(txn.route),field(1,|)]"

_USE_CHOSEN_SERVER = "use-server %[var(txn.server)] if { var(txn.server) -m found }"
"""Chooses the task for a request's first attempt. HAProxy balances any further ones, and those for a task that is down."""

_ASSET_ENDS = " ".join(f".{extension}" for extension in ASSET_EXTENSIONS)
_IS_ASSET = f"{{ method GET HEAD }} {{ path -i -m end {_ASSET_ENDS} }}"

_ONLY_GRPC_STATUS = "{ res.hdr(grpc-status) -m found } { res.hdr(content-type) -m reg ^application/grpc([+;]|$) }"
"""Condition for a gRPC response that is only a status. It crosses internal connections as a 204, because HTTP/1 would otherwise
give it an empty body, after which clients ignore the status.
"""


class ProxyOptions(NamedTuple):
    """The settings that HAProxy can't change at run time. `by_tls` enables ACME tls-alpn-01 challenges."""

    ports: tuple[int, int]
    by_tls: bool = False
    header_limit: int = IngressSettings().header_limit
    has_lua: bool = True
    health_path: str = ""


class Descriptors(NamedTuple):
    """The file descriptors that HAProxy inherits: sockets that listen for HTTP and for HTTPS, the access log, and the pipe
    for the requests that the daemon keeps.
    """

    plain: Sequence[int]
    secure: Sequence[int]
    access_log: int
    requests: int


class BackendKind(enum.StrEnum):
    """A kind of preallocated backend, and the first letter of its name."""

    PLAIN = "b"
    COMPRESSING = "z"
    HTTP2 = "h"


def backend_names(kind: BackendKind) -> Iterator[str]:
    """Yield the names of the preallocated backends of one kind."""
    counts = {BackendKind.PLAIN: BACKENDS, BackendKind.COMPRESSING: COMPRESSING_BACKENDS, BackendKind.HTTP2: HTTP2_BACKENDS}
    return (f"{kind}{number}" for number in range(counts[kind]))


def server_options(backend: str, name: str, version: tuple[int, ...]) -> str:
    """Return the options of the HAProxy backend server `name`. The last letter of the name encodes the protocol that the task
    speaks.
    """
    if name == WAITING:
        return f"backup {_WITH_TICKET}"
    pool = f"{_POOL} {_OWN_CONNECTION}" if version >= (3, 0) else _POOL
    weight = "weight 0 " if backend == SECOND_TRIES else ""
    return f"{weight}{_CHECKS} {pool}{_PROTOCOLS.get(name[-1], '')}"


def render_config(
    folder: str,
    options: ProxyOptions,
    descriptors: Descriptors,
    servers: Mapping[str, Mapping[str, str]],
    instance: str = "",
    version: tuple[int, ...] = (),
) -> str:
    """Return the contents of haproxy.cfg for an ingress proxy whose files are in `folder`.

    `servers` are the initial servers of each backend. `instance` keeps the internal sockets apart from those of a process that
    is being replaced. `version` is HAProxy's.
    """
    outside = [f"  bind fd@{number}" for number in descriptors.secure]
    inside = [f"  bind abns@names-{instance} accept-proxy"] if options.by_tls else outside
    binds = [f"  bind fd@{number}" for number in descriptors.plain]
    binds += [f"{bind} ssl crt-list {folder}/{CERTIFICATES} strict-sni alpn h2,http/1.1" for bind in inside]
    first = TLS_ALPN_TEMPLATE.format(
        binds="\n".join(outside),
        connections=MAX_CONNECTIONS,
        folder=folder,
        proofs=CHALLENGE_CERTIFICATES,
        word=ACME_TLS_PROTOCOL,
        instance=instance,
    )
    template = re.sub(r"(?m)^lua:(.*\n)", r" \1" if options.has_lua else "", TEMPLATE)
    return template.format(
        folder=folder,
        instance=instance,
        socket=SOCKET,
        waiting=WAITING,
        waiting_socket=_WAITING_SOCKET,
        waiting_address=WAITING_ADDRESS,
        waiting_limits=f"{WAIT_SECONDS} {WAITING_PER_ROUTE} {WAITING_IN_ALL}",
        ticket=_TICKET.format(instance=instance),
        safe_methods="GET HEAD OPTIONS",
        only_grpc_status=_ONLY_GRPC_STATUS,
        versions=f"map_str({folder}/{VERSION_MAP})",
        is_asset=_IS_ASSET,
        second_tries=SECOND_TRIES,
        second_try_servers="".join(_server_lines(SECOND_TRIES, servers, version)),
        connect_ms=CONNECT_TIMEOUT_MS,
        unproven_ms=UNPROVEN_TIMEOUT_MS,
        not_found=error_pages.ASSET_NOT_FOUND,
        maintenance=MAINTENANCE,
        maintenance_page=error_pages.MAINTENANCE.reply,
        starting_page=error_pages.STARTING.reply,
        unavailable_page=error_pages.UNAVAILABLE.reply,
        unavailable_html=error_pages.UNAVAILABLE.html,
        use_route=_USE_ROUTE,
        use_canary=_USE_CANARY.format(
            canaries=f"var(txn.route),field(1,|),map_str({folder}/{CANARY_MAP})", header=CANARY_HEADER
        ),
        with_ticket=_WITH_TICKET,
        target_map=TARGET_MAP,
        mark=config_description(options) if folder else "",
        port="" if options.ports[1] == 443 else f":{options.ports[1]}",
        connections=MAX_CONNECTIONS,
        all_connections=MAX_CONNECTIONS + _INTERNAL_CONNECTIONS,
        buffer=options.header_limit + REWRITE_BYTES,
        rewrite=REWRITE_BYTES,
        window=HTTP2_WINDOW_BYTES,
        retries=RETRIES,
        nobody=_NOBODY,
        room=CHROOT,
        binds="\n".join(binds),
        log=descriptors.access_log,
        requests=descriptors.requests,
        request_bytes=proxy_lines.MAX_LINE_BYTES,
        log_format=proxy_lines.LOG_FORMAT,
        keeping=KEEPING,
        slow_ms=SLOW_MS,
        take_task=_TAKE_TASK.format(condition=""),
        take_task_after_wait=_TAKE_TASK.format(condition=f" if {{ srv_name -m str {WAITING} }}"),
        name_task=_NAME_TASK,
        logging=LOGGING,
        ready=READY,
        secure=HTTPS_MAP,
        routes=ROUTE_MAP,
        answers=CHALLENGE_MAP,
        webhooks=WEBHOOK_MAP,
        webhook_path=WEBHOOK_PATH,
        webhook_socket=WEBHOOK_SOCKET,
        trusted=TRUSTED_MAP,
        backend_map=BACKEND_MAP,
        rule_map=RULE_MAP,
        guard_map=GUARD_MAP,
        counters=COUNTERS,
        failed_answers=FAILED_ANSWERS,
        departed=DEPARTED,
        own_user_agent=OWN_USER_AGENT,
        counter_count=len(STATUS_CLASSES) + len(LATENCY_BOUNDS_MS),
        counting="\n".join(_counting_rules()),
        backends="".join(_backends(servers, version)),
        first=first if options.by_tls else "",
        health_rules=health_path.render_rules(options.health_path) if options.health_path else "",
        health_sections=health_path.SECTIONS if options.health_path else "",
    )


def _counting_rules() -> Iterator[str]:
    """Yield the rules that count each response to a visitor in its route's stick table entry.

    Only `http-after-response` sees the responses that HAProxy makes itself. HAProxy 2.6 has no counting action there, so the
    rules use a sample fetch that increments.
    """
    yield "  http-after-response set-var(txn.took) date(0,ms),sub(txn.start)"
    yield "  http-after-response allow if { var(txn.is_own) -m found }"
    count = "  http-after-response set-var(txn.count) sc_inc_gpc({},0) if {}"
    for index, statuses in enumerate(("lt 300", "300:399", "400:499", "ge 500")):
        yield count.format(index, f"{{ status {statuses} }}")
    for index, bound in enumerate(LATENCY_BOUNDS_MS, len(STATUS_CLASSES)):
        yield f"  http-after-response allow if {{ var(txn.took) -m int le {bound} }}"
        yield count.format(index, "TRUE")


def _backends(servers: Mapping[str, Mapping[str, str]], version: tuple[int, ...]) -> Iterator[str]:
    for kind in BackendKind:
        for backend in backend_names(kind):
            yield f"backend {backend}\n"
            if kind is BackendKind.HTTP2:
                yield "  option abortonclose\n"
            elif kind is BackendKind.COMPRESSING:
                yield f"  compression algo gzip\n  compression type {_COMPRESSED_TYPES}\n"
            yield from _server_lines(backend, servers, version)


def _server_lines(backend: str, servers: Mapping[str, Mapping[str, str]], version: tuple[int, ...]) -> Iterator[str]:
    yield f"  {_USE_CHOSEN_SERVER}\n"
    for name, address in servers.get(backend, {}).items():
        yield f"  server {name} {address} {server_options(backend, name, version)}\n"


def listener_descriptors(text: str) -> list[int]:
    """Return the file descriptors of the listening sockets in an HAProxy configuration, which an earlier stackd version may
    have written.
    """
    return [int(number) for number in re.findall(r"(?m)^  bind fd@(\d+)", text)]


@cache
def config_description(options: ProxyOptions) -> str:
    """Return the value of HAProxy's `description` setting: the ports and a hash of the configuration. A restarted daemon
    compares it to decide whether it can keep the running HAProxy.
    """
    text = render_config("", options, Descriptors((0,), (1,), 2, 3), {}) + "".join(SCRIPTS.values())
    return f"stackd {options.ports[0]} {options.ports[1]} {hashlib.sha256(text.encode()).hexdigest()[:16]}"
