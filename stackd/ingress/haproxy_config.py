"""HAProxy configuration of the ingress proxy. No I/O.

The file never changes while HAProxy runs. Routes and their rules are map entries (`haproxy_tables`), tasks are servers in
preallocated backends, and certificates are loaded over the runtime socket. `rules.lua` applies the rules.

Requests without a task go to the frontend `wait`, over a Unix socket, and `waiting.lua` keeps them there. Requests that must
not run twice get a connection of their own or, before HAProxy 3.0, pass through the frontend `hop` (docs/design/019).
"""

from __future__ import annotations

import enum
import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import NamedTuple

from stackd.engine.state.request_limits import WAIT_SECONDS, WAITING_IN_ALL, WAITING_PER_ROUTE
from stackd.engine.state.values import IngressSettings
from stackd.ingress.acme_challenges import ACME_TLS_PROTOCOL
from stackd.ingress.desired_state import CANARY_HEADER
from stackd.ingress.traffic import LATENCY_BOUNDS_MS, STATUS_CLASSES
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

HTTP2_WINDOW_BYTES = 32 * 1024 * 1024
"""Flow-control window of an HTTP/2 stream. An upload advances by at most this much per round trip. It costs no memory: HAProxy
reads only what it can forward, so TCP limits the data in flight.
"""

REWRITE_BYTES = 8 * 1024
"""The part of HAProxy's buffer that is kept free for headers that the proxy adds."""

MAPS = RULE_MAP, GUARD_MAP, BACKEND_MAP, CANARY_MAP, TARGET_MAP, TRUSTED_MAP, ROUTE_MAP, HTTPS_MAP, CHALLENGE_MAP = (
    "rules.map",
    "guards.map",
    "backends.map",
    "canaries.map",
    "targets.map",
    "trusted.map",
    "routes.map",
    "secure.map",
    "answers.map",
)
"""HAProxy's maps, in the order in which they are updated: whatever a route refers to comes before the route."""

CERTIFICATES, CHALLENGE_CERTIFICATES = "certificates.list", "proofs.list"

SCRIPTS = {name: read_installed(Path(__file__).with_name(name)).decode() for name in ("rules.lua", "waiting.lua")}

SOCKET = "proxy.sock"
CHROOT = "empty"
"""Name of the directory that HAProxy chroots into."""

DASHBOARD_SOCKET = "dashboard.sock"
"""Name of the daemon's socket in that directory."""

WAITING = "waiting"
"""Name of the backend for routes whose requests wait, and of the backup server that gets a backend's requests when its last
task has crashed. Both lead to WAITING_ADDRESS, which always belongs to the newest process.
"""

_WAITING_SOCKET = "wait.sock"
WAITING_ADDRESS = f"unix@/{_WAITING_SOCKET}"

_TICKET = "%[var(txn.route),field(5,|),concat(|,txn.start),concat(|,txn.timeout)]|{instance}|%rt|%[var(txn.route),field(1,|)]"
"""The text that a request takes to an internal frontend: TARGET|START|TIMEOUT|INSTANCE|NUMBER|BACKEND. Each is unique,
so no request reuses another's internal connection. The proxy of stackd 1.2 passes on only the first three fields.
"""

_WITH_TICKET = "send-proxy-v2 proxy-v2-options unique-id"

COUNTERS = "counters"
"""Name of the stick table that counts the responses of each route."""

READY, LOGGING = ".", "log"
"""Special key in HAProxy's map of HTTPS hosts. Without it, HAProxy responds with 503 instead of 404. The value LOGGING turns
the access log on.
"""

_NOBODY = 65534

_CHECKS = "check inter 30s fastinter 500ms downinter 1s fall 2 rise 1 observe layer4 error-limit 1 on-error fastinter"
"""HAProxy health check options for backend tasks. Managers already decide which tasks get requests, so only unreachable tasks
are checked often: some applications log every check.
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

_LOG_FORMAT = (
    '{"time":"%[date,utime(%Y-%m-%dT%H:%M:%SZ)]","client":"%[var(txn.client),json(utf8s)]",'
    '"method":"%[capture.req.method,json(utf8s)]","host":"%[var(txn.host),json(utf8s)]",'
    '"path":"%[var(txn.path),json(utf8s)]","status":%ST,"bytes":%B,"milliseconds":%Ta,'
    '"task":"%[srv_name,regsub(^hop$,),concat(,txn.task),field(1,.)]","termination":"%ts"}'
)

_USE_ROUTE = """\
  use_backend %[{canaries}] if {{ req.hdr({header}) -m str 1 }} {{ {canaries} -m found }}
  use_backend %[var(txn.route),field(1,|)]"""

_ONLY_GRPC_STATUS = "{ res.hdr(grpc-status) -m found } { res.hdr(content-type) -m reg ^application/grpc([+;]|$) }"
"""Condition for a gRPC response that is only a status. It crosses internal connections as a 204, because HTTP/1 would otherwise
give it an empty body, after which clients ignore the status.
"""

_TEMPLATE = """\
global
  stats socket {folder}/{socket} mode 600 level admin
  description {mark}
  maxconn {all_connections}
  no strict-limits
  uid {nobody}
  gid {nobody}
  chroot {folder}/{room}
  hard-stop-after 1h
  ssl-default-bind-options ssl-min-ver TLSv1.2
  tune.bufsize {buffer}
  tune.maxrewrite {rewrite}
  tune.http.maxhdr 500
  tune.h2.initial-window-size {window}
  setenv STACKD_PROXY_DIR {folder}
  setenv STACKD_PROXY_INSTANCE {instance}
lua: lua-load {folder}/rules.lua
lua: lua-load {folder}/waiting.lua

defaults common
  mode http
  balance leastconn
  timeout connect 2s
  timeout http-request 30s
  timeout http-keep-alive 60s
  timeout client 10m
  timeout server 10m
  timeout tunnel 1h
  retries {retries}
  option redispatch 1
  retry-on conn-failure empty-response

defaults abandonable from common
  option abortonclose

# Older versions notice a closed HTTP/1 connection only if the frontend has the option too. The backend decides what follows.
.if version_atleast(2.9)
frontend entry from common
.else
frontend entry from abandonable
.endif
{binds}
  maxconn {connections}
  option idle-close-on-response
  log fd@{log} len 8192 format raw local0 crit
  log-format '{log_format}'
  unique-id-format {ticket}
  acl trusted var(txn.client) -m found
  acl secure var(txn.scheme) -m str https
  acl has_route var(txn.route) -m found
  acl safe method {safe_methods}
  acl waits var(txn.route) -m beg {waiting}|

  http-request set-var(txn.start) date(0,ms)
  http-request set-var(txn.host) req.fhdr(host),host_only,lower,rtrim(.)
  http-request set-var(txn.path) path
  http-request set-var(txn.state) str({ready}),map_str({folder}/{secure})
  http-request set-log-level silent
  http-request disable-l7-retry if !safe
  http-request set-var-fmt(txn.own_connection) %rt if !safe
  http-request return status 200 content-type text/plain lf-string %[path,field(4,/),map_str({folder}/{answers})] \
if {{ path_beg /.well-known/acme-challenge/ }} {{ path,field(4,/),map_str({folder}/{answers}) -m found }}
  http-request return status 503 content-type text/plain string "This node is starting.\\n" hdr Retry-After 1 \
if !{{ var(txn.state) -m found }}
  http-request deny deny_status 400 if {{ req.fhdr(host) -m sub / }}

  http-request set-var(txn.scheme) ssl_fc,iif(https,http)
lua: http-request lua.forwarded if {{ src,map_ip({folder}/{trusted}) -m found }}
  http-request del-header ^(x[-_]forwarded[-_]|x[-_]real[-_]ip$|forwarded$) -m reg if !trusted
  http-request del-header ^(x_forwarded[-_]|x-forwarded_|x_real[-_]ip$|x-real_ip$) -m reg if trusted
  http-request add-header X-Forwarded-For %[src] if !trusted
  http-request add-header X-Real-IP %[src] if !trusted
  http-request add-header X-Forwarded-Proto %[var(txn.scheme)] if !trusted
  http-request add-header X-Forwarded-Host %[req.fhdr(host)] if !trusted
  http-request add-header X-Forwarded-Port %[dst_port] if !trusted
  http-request set-log-level crit if {{ var(txn.state) -m str {logging} }}
  http-request set-var(txn.client) src if {{ var(txn.state) -m str {logging} }} !trusted

  http-request set-var(txn.route) var(txn.host),concat(,txn.path,/?),map_beg({folder}/{routes})
  http-request set-var(txn.route) var(txn.host),regsub(^[^.]*,*),concat(,txn.path,/?),map_beg({folder}/{routes}) if !has_route
  http-request redirect code 308 location https://%[var(txn.host)]{port}%[pathq] if !secure \
{{ var(txn.host),map_str({folder}/{secure}) -m found }}
  http-request redirect code 308 location https://%[var(txn.host)]{port}%[pathq] if !secure \
{{ var(txn.host),regsub(^[^.]*,*),map_str({folder}/{secure}) -m found }}
  http-request return status 404 content-type text/plain lf-string "No service has the name %[var(txn.host)]\\n" if !has_route

  acl plain var(txn.route) -m end |-
  acl has_rules var(txn.route) -m end r
  acl unusual_path url -m reg '^(?!(https?://[^/?#]*)?(/[a-z0-9_~-][a-z0-9._~-]*+)*+/?(\\?|$))'
  http-request track-sc0 var(txn.route),field(2,|) table {counters} if plain
  http-request allow if plain
  http-request set-var(txn.normalized) str(due) if {{ var(txn.route) -m end |a |ar }} \
|| {{ var(txn.route) -m end |o |or }} unusual_path
lua: http-request lua.normalize if {{ var(txn.normalized) -m found }}
  http-request deny deny_status 400 if {{ var(txn.normalized) -m str due invalid }}
  http-request return status 404 content-type text/plain string "No service has this path\\n" \
if {{ var(txn.route) -m beg -- -|| }}
  http-request track-sc0 var(txn.route),field(2,|) table {counters}
  http-request allow if !has_rules !{{ var(txn.normalized) -m found }}
lua: http-request lua.request
  http-request set-var(txn.recheck) bool(1) if !{{ var(txn.passed) -m found }} {{ var(txn.has_asked) -m found }} !waits
  http-request deny deny_status 503 if !{{ var(txn.passed) -m found }} !{{ var(txn.recheck) -m found }}
  use_backend recheck if {{ var(txn.recheck) -m found }}
.if !version_atleast(3.0)
  use_backend to_hop if !safe !waits
.endif
{use_route}

  http-response set-status 200 if {{ status 204 }} {only_grpc_status}
lua: http-response lua.response if {{ var(txn.edits) -m found }}
{counting}

frontend auth from common
  bind abns@auth-{instance}
  unique-id-format {ticket}
  http-request set-var(txn.start) date(0,ms)
  http-request set-src ipv4(127.0.0.1) # the PROXY protocol carries a ticket only with addresses
  http-request set-dst ipv4(127.0.0.1)
  http-request set-var(txn.route) req.hdr(x-stackd-backend)
  http-request del-header x-stackd-backend
  http-request set-var(txn.unused) path,map_str({folder}/{backend_map}),map_str({folder}/{rule_map}),\
map_beg({folder}/{guard_map}),map_str({folder}/{target_map}),map_ip({folder}/{trusted}) if FALSE
  use_backend %[var(txn.route),field(1,|)]

# An abandonable frontend cuts authentication short if the client finishes sending. Here the checks run to their end.
backend recheck from common
  retry-on conn-failure
  timeout server 24d
  http-request set-var(txn.normalized) str(due) if {{ var(txn.normalized) -m found }}
lua: http-request lua.normalize if {{ var(txn.normalized) -m found }}
  http-request deny deny_status 400 if {{ var(txn.normalized) -m str due invalid }}
lua: http-request lua.request
  http-request deny deny_status 503 if !{{ var(txn.passed) -m found }}
  server {waiting} {waiting_address} {with_ticket}

backend {waiting} from abandonable
  retry-on conn-failure
  timeout server 24d
  stick-table type string len 128 size 20k expire 1m store conn_cur
  http-request track-sc1 unique-id
  server {waiting} {waiting_address} {with_ticket}

frontend wait from abandonable
  bind unix@{folder}/{room}/{waiting_socket} uid {nobody} mode 600 accept-proxy
  http-after-response set-header Connection close if !{{ status 101 }}
  http-response set-status 204 if {{ status 200 }} {only_grpc_status}
  unique-id-format %[fc_pp_unique_id]
  http-request disable-l7-retry if !{{ method {safe_methods} }}
  http-request set-var(txn.now) date(0,ms)
lua: http-request lua.wait {waiting_limits}
  http-request deny deny_status 503 if !{{ var(txn.route) -m found }}
{use_route}

backend to_hop from common
  retry-on conn-failure
  timeout server 24d
  http-response set-var(txn.task) res.hdr(x-stackd-task)
  http-response del-header x-stackd-task
  server hop unix@/hop.sock {with_ticket} pool-max-conn 0

# The socket belongs to the newest process, whose backends may have other names than those of the ticket's process.
frontend hop from common
  bind unix@{folder}/{room}/hop.sock uid {nobody} mode 600 accept-proxy
  unique-id-format %[fc_pp_unique_id]
  timeout client 24d
  acl same_process fc_pp_unique_id,field(4,|) -m str {instance}
  http-request disable-l7-retry
  http-request set-var(txn.timeout) fc_pp_unique_id,field(3,|) if {{ fc_pp_unique_id,field(3,|) -m len gt 0 }}
  http-request set-var(txn.route) fc_pp_unique_id,field(6,|) if same_process
  http-request set-var(txn.route) fc_pp_unique_id,field(1,|),map_str({folder}/{target_map}),field(1,|) if !same_process
  http-response set-status 204 if {{ status 200 }} {only_grpc_status}
  http-after-response set-header x-stackd-task %[srv_name]
{use_route}

backend {counters} from common
  stick-table type string len 20 size 100k expire 1d store gpc({counter_count})
{first}
defaults tasks from common
  http-request set-timeout server var(txn.timeout) if {{ var(txn.timeout) -m found }}

{backends}"""
"""The configuration. Lines that start with `lua:` are left out if HAProxy lacks Lua. The rule with `if FALSE` declares the maps
that no other rule reads.
"""

_TLS_ALPN_TEMPLATE = """
frontend first from common
  mode tcp
{binds}
  maxconn {connections}
  tcp-request inspect-delay 5s
  tcp-request content accept if {{ req.ssl_hello_type 1 }}
  use_backend proofs if {{ req.ssl_alpn {word} }}
  default_backend names

backend names from common
  mode tcp
  server entry abns@names-{instance} send-proxy-v2

backend proofs from common
  mode tcp
  server proof abns@proofs-{instance}

frontend proof from common
  mode tcp
  bind abns@proofs-{instance} ssl crt-list {folder}/{proofs} strict-sni alpn {word}
  tcp-request inspect-delay 5s
  tcp-request content reject if WAIT_END
"""
"""Extra HAProxy frontend for ACME tls-alpn-01 challenges. It inspects each TLS ClientHello and sends ACME servers to the
challenge certificates.

Both abstract sockets are in the proxy's own network namespace. An ACME server disconnects after the handshake. Each HTTPS
client takes an extra hop, so this frontend exists only if tls-alpn-01 is in use.
"""


class ProxyOptions(NamedTuple):
    """The settings that HAProxy can't change at run time. `by_tls` enables ACME tls-alpn-01 challenges."""

    ports: tuple[int, int]
    by_tls: bool = False
    header_limit: int = IngressSettings().header_limit
    has_lua: bool = True


class Descriptors(NamedTuple):
    """The file descriptors that HAProxy inherits: sockets that listen for HTTP and for HTTPS, and the access log."""

    plain: Sequence[int]
    secure: Sequence[int]
    access_log: int


class BackendKind(enum.StrEnum):
    """A kind of preallocated backend, and the first letter of its name."""

    PLAIN = "b"
    COMPRESSING = "z"
    HTTP2 = "h"


def backend_names(kind: BackendKind) -> Iterator[str]:
    """Yield the names of the preallocated backends of one kind."""
    counts = {BackendKind.PLAIN: BACKENDS, BackendKind.COMPRESSING: COMPRESSING_BACKENDS, BackendKind.HTTP2: HTTP2_BACKENDS}
    return (f"{kind}{number}" for number in range(counts[kind]))


def server_options(name: str, version: tuple[int, ...]) -> str:
    """Return the options of the HAProxy backend server `name`. The last letter of the name encodes the protocol that the task
    speaks.
    """
    if name == WAITING:
        return f"backup {_WITH_TICKET}"
    pool = f"{_POOL} {_OWN_CONNECTION}" if version >= (3, 0) else _POOL
    return f"{_CHECKS} {pool}{_PROTOCOLS.get(name[-1], '')}"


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
    first = _TLS_ALPN_TEMPLATE.format(
        binds="\n".join(outside),
        connections=MAX_CONNECTIONS,
        folder=folder,
        proofs=CHALLENGE_CERTIFICATES,
        word=ACME_TLS_PROTOCOL,
        instance=instance,
    )
    template = re.sub(r"(?m)^lua:(.*\n)", r" \1" if options.has_lua else "", _TEMPLATE)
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
        use_route=_USE_ROUTE.format(canaries=f"var(txn.route),field(1,|),map_str({folder}/{CANARY_MAP})", header=CANARY_HEADER),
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
        log_format=_LOG_FORMAT,
        logging=LOGGING,
        ready=READY,
        secure=HTTPS_MAP,
        routes=ROUTE_MAP,
        answers=CHALLENGE_MAP,
        trusted=TRUSTED_MAP,
        backend_map=BACKEND_MAP,
        rule_map=RULE_MAP,
        guard_map=GUARD_MAP,
        counters=COUNTERS,
        counter_count=len(STATUS_CLASSES) + len(LATENCY_BOUNDS_MS),
        counting="\n".join(_counting_rules()),
        backends="".join(_backends(servers, version)),
        first=first if options.by_tls else "",
    )


def _counting_rules() -> Iterator[str]:
    """Yield the rules that count each response in its route's stick table entry.

    Only `http-after-response` sees the responses that HAProxy makes itself. HAProxy 2.6 has no counting action there, so the
    rules use a sample fetch that increments.
    """
    count = "  http-after-response set-var(txn.count) sc_inc_gpc({},0) if {}"
    for index, statuses in enumerate(("lt 300", "300:399", "400:499", "ge 500")):
        yield count.format(index, f"{{ status {statuses} }}")
    yield "  http-after-response set-var(txn.took) date(0,ms),sub(txn.start)"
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
            for name, address in servers.get(backend, {}).items():
                yield f"  server {name} {address} {server_options(name, version)}\n"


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
    text = render_config("", options, Descriptors((0,), (1,), 2), {}) + "".join(SCRIPTS.values())
    return f"stackd {options.ports[0]} {options.ports[1]} {hashlib.sha256(text.encode()).hexdigest()[:16]}"
