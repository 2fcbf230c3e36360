"""HAProxy configuration of the ingress proxy. No I/O.

The file never changes while HAProxy runs. Routes are map entries, tasks are dynamic servers in preallocated backends, and
certificates are loaded over the runtime socket. So no change needs a reload, which would cut connections.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from stackd.ingress.acme_challenges import ACME_TLS_PROTOCOL

BACKENDS = 400
"""Number of empty backends declared in haproxy.cfg, so that routes can be added without a reload. Each service port with an
HTTP route uses one, and each costs 15 KB.
"""

MAX_CONNECTIONS = 8_000
"""Maximum number of concurrent client connections. HAProxy reserves file descriptors for them at startup."""

ROUTE_MAP, HTTPS_MAP, CHALLENGE_MAP, CERTIFICATES, CHALLENGE_CERTIFICATES = (
    "routes.map",
    "secure.map",
    "answers.map",
    "certificates.list",
    "proofs.list",
)
FILES = (ROUTE_MAP, HTTPS_MAP, CHALLENGE_MAP, CERTIFICATES, CHALLENGE_CERTIFICATES)
"""Empty files that declare HAProxy's maps and certificate lists, which are filled at run time."""

SOCKET = "proxy.sock"
CHROOT = "empty"
"""Name of the empty directory that HAProxy chroots into."""

READY = "."
"""Special key that stackd adds to HAProxy's map of HTTPS hosts once all routes are loaded. Until then, HAProxy responds with
503 instead of 404.
"""

_NOBODY = 65534

_TEMPLATE = """\
global
  stats socket {folder}/{socket} mode 600 level admin
  description {mark}
  maxconn {connections}
  uid {nobody}
  gid {nobody}
  chroot {folder}/{room}
  hard-stop-after 1h
  ssl-default-bind-options ssl-min-ver TLSv1.2

defaults
  mode http
  balance leastconn
  timeout connect 2s
  timeout http-request 30s
  timeout http-keep-alive 60s
  timeout client 10m
  timeout server 10m
  timeout tunnel 1h
  retries 3
  option redispatch 1
  retry-on conn-failure empty-response
  option forwardfor

frontend entry
{binds}
  http-request set-var(txn.host) req.hdr(host),host_only,lower
  http-request set-var(txn.path) path
  http-request disable-l7-retry if !{{ method GET HEAD OPTIONS }}
  http-request return status 200 content-type text/plain lf-string %[path,field(4,/),map_str({folder}/{answers})] \
if {{ path_beg /.well-known/acme-challenge/ }} {{ path,field(4,/),map_str({folder}/{answers}) -m found }}
  http-request return status 503 content-type text/plain string "This node is starting.\\n" hdr Retry-After 1 \
if !{{ str({ready}),map_str({folder}/{secure}) -m found }}
  http-request redirect code 308 location https://%[var(txn.host)]{port}%[pathq] if !{{ ssl_fc }} \
{{ var(txn.host),map_str({folder}/{secure}) -m found }}
  http-request redirect code 308 location https://%[var(txn.host)]{port}%[pathq] if !{{ ssl_fc }} \
{{ var(txn.host),regsub(^[^.]*,*),map_str({folder}/{secure}) -m found }}
  http-request del-header X-Forwarded-For
  http-request set-header X-Forwarded-Proto http
  http-request set-header X-Forwarded-Proto https if {{ ssl_fc }}
  http-request set-var(txn.to) var(txn.host),concat(,txn.path,/),map_beg({folder}/{routes})
  http-request set-var(txn.to) var(txn.host),regsub(^[^.]*,*),concat(,txn.path,/),map_beg({folder}/{routes}) \
if !{{ var(txn.to) -m found }}
  http-request return status 404 content-type text/plain lf-string "No service has the name %[var(txn.host)]\\n" \
if !{{ var(txn.to) -m found }}
  use_backend %[var(txn.to)]

{backends}{first}"""

_TLS_ALPN_TEMPLATE = """
frontend first
  mode tcp
{binds}
  tcp-request inspect-delay 5s
  tcp-request content accept if {{ req.ssl_hello_type 1 }}
  use_backend proofs if {{ req.ssl_alpn {word} }}
  default_backend names

backend names
  mode tcp
  server entry abns@names send-proxy-v2

backend proofs
  mode tcp
  server proof abns@proofs

frontend proof
  mode tcp
  bind abns@proofs ssl crt-list {folder}/{proofs} strict-sni alpn {word}
  tcp-request inspect-delay 5s
  tcp-request content reject if WAIT_END
"""
"""Extra HAProxy frontend for ACME tls-alpn-01 challenges. It inspects each TLS ClientHello and sends ACME servers to the
challenge certificates.

Both abstract sockets are in the proxy's own network namespace. An ACME server disconnects after the handshake. Each HTTPS
client takes an extra hop and counts twice against MAX_CONNECTIONS, so this frontend exists only if tls-alpn-01 is in use.
"""


def backend_name(number: int) -> str:
    return f"b{number}"


def render_config(
    folder: str, plain: Sequence[int], secure: Sequence[int], ports: tuple[int, int], *, by_tls: bool = False
) -> str:
    """Return the contents of haproxy.cfg for an ingress proxy whose files are in `folder`.

    `plain` and `secure` are file descriptors of sockets that listen on the HTTP and HTTPS `ports`. `by_tls` enables ACME
    tls-alpn-01 challenges.
    """
    outside = [f"  bind fd@{number}" for number in secure]
    inside = ["  bind abns@names accept-proxy"] if by_tls else outside
    binds = [f"  bind fd@{number}" for number in plain]
    binds += [f"{bind} ssl crt-list {folder}/{CERTIFICATES} strict-sni alpn h2,http/1.1" for bind in inside]
    first = (
        _TLS_ALPN_TEMPLATE.format(
            binds="\n".join(outside), folder=folder, proofs=CHALLENGE_CERTIFICATES, word=ACME_TLS_PROTOCOL
        )
        if by_tls
        else ""
    )
    return _TEMPLATE.format(
        folder=folder,
        socket=SOCKET,
        mark=config_description(ports, by_tls=by_tls) if folder else "",
        port="" if ports[1] == 443 else f":{ports[1]}",
        connections=MAX_CONNECTIONS,
        nobody=_NOBODY,
        room=CHROOT,
        binds="\n".join(binds),
        ready=READY,
        secure=HTTPS_MAP,
        routes=ROUTE_MAP,
        answers=CHALLENGE_MAP,
        backends="".join(f"backend {backend_name(number)}\n" for number in range(BACKENDS)),
        first=first,
    )


def config_description(ports: tuple[int, int], *, by_tls: bool = False) -> str:
    """Return the value of HAProxy's `description` setting: the ports and a hash of the configuration. A restarted daemon
    compares it to decide whether it can keep the running HAProxy.
    """
    text = render_config("", (0,), (1,), ports, by_tls=by_tls)
    return f"stackd {ports[0]} {ports[1]} {hashlib.sha256(text.encode()).hexdigest()[:16]}"
