"""The proxy's configuration. Pure.

It never changes while the proxy runs: names are in maps, tasks are servers that come and go in prepared backends, certificates
come over the runtime socket. So no change cuts a connection, as a reload would.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from stackd.ingress.acme_challenges import TLS_WORD

BACKENDS = 400
"""Each service behind a name takes one; they are there from the start, and cost 15 KB each."""

MAX_CONNECTIONS = 8_000
"""Of clients, at a time. The proxy makes room for their descriptors when it starts."""

ROUTES, SECURE, ANSWERS, CERTIFICATES, PROOFS = "routes.map", "secure.map", "answers.map", "certificates.list", "proofs.list"
FILES = (ROUTES, SECURE, ANSWERS, CERTIFICATES, PROOFS)
"""Empty files that give the maps and the lists their names."""

SOCKET = "proxy.sock"
ROOM = "empty"
"""The directory that is all the proxy sees of the disk once it runs."""

READY = "."
"""The key in SECURE that says that names are known. Until then it is too early to say that there is no such name."""

_NOBODY = 65534

_TEXT = """\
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

_FIRST = """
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
"""Looks at the first packet of each https connection, and leads authorities to their own certificates; both sockets are in the
proxy's own network namespace. An authority leaves once it has seen the certificate. Each https client counts as two of
MAX_CONNECTIONS then, and takes one more step, so this is there only where authorities are to ask by TLS."""


def backend(number: int) -> str:
    return f"b{number}"


def configuration(
    folder: str, plain: Sequence[int], secure: Sequence[int], ports: tuple[int, int], *, by_tls: bool = False
) -> str:
    """The whole file. `plain` and `secure` are descriptors of sockets that listen at the `ports` for http and https. `by_tls`:
    authorities ask at the latter."""
    outside = [f"  bind fd@{number}" for number in secure]
    inside = ["  bind abns@names accept-proxy"] if by_tls else outside
    binds = [f"  bind fd@{number}" for number in plain]
    binds += [f"{bind} ssl crt-list {folder}/{CERTIFICATES} strict-sni alpn h2,http/1.1" for bind in inside]
    first = _FIRST.format(binds="\n".join(outside), folder=folder, proofs=PROOFS, word=TLS_WORD) if by_tls else ""
    return _TEXT.format(
        folder=folder,
        socket=SOCKET,
        mark=mark_of(ports, by_tls=by_tls) if folder else "",
        port="" if ports[1] == 443 else f":{ports[1]}",
        connections=MAX_CONNECTIONS,
        nobody=_NOBODY,
        room=ROOM,
        binds="\n".join(binds),
        ready=READY,
        secure=SECURE,
        routes=ROUTES,
        answers=ANSWERS,
        backends="".join(f"backend {backend(number)}\n" for number in range(BACKENDS)),
        first=first,
    )


def mark_of(ports: tuple[int, int], *, by_tls: bool = False) -> str:
    """What a running proxy says of itself: a later daemon sees whether it is one of its own, at these ports."""
    text = configuration("", (0,), (1,), ports, by_tls=by_tls)
    return f"stackd {ports[0]} {ports[1]} {hashlib.sha256(text.encode()).hexdigest()[:16]}"
