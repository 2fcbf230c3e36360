"""Client for HAProxy's runtime API. It sends only the difference between the current and the desired state.

The current state is read from HAProxy, so it doesn't matter which daemon started it or what another process has changed.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import logging
import re
import socket
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.ingress.acme_challenges import make_challenge_certificate
from stackd.ingress.desired_state import ChallengeResponse, IngressRoute, NodeIngress
from stackd.ingress.haproxy_config import (
    BACKENDS,
    CERTIFICATES,
    CHALLENGE_CERTIFICATES,
    CHALLENGE_MAP,
    HTTPS_MAP,
    READY,
    ROUTE_MAP,
    SOCKET,
    backend_name,
)

log = logging.getLogger(__name__)

SOCKET_TIMEOUT_SECONDS = 10.0

_WILDCARD = "_"
"""Replaces the `*` of a wildcard host in certificate names, where HAProxy doesn't allow it."""

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)
_FINGERPRINT = re.compile(r"SHA1 FingerPrint: ([0-9A-F]+)")
_CHECKS = "check inter 30s fastinter 500ms downinter 1s fall 2 rise 1 observe layer4 error-limit 1 on-error fastinter"
"""HAProxy health check options for backend tasks. Managers already decide which tasks get requests, so only unreachable tasks
are checked often: some applications log every check.
"""

_POOL = "pool-max-conn -1 pool-purge-delay 10ms"
"""Connection pool options. HAProxy closes half of its idle connections to a task at this interval, long before the task would.

A request is lost if the task closes the connection just as it is sent, and a POST can't be retried. HAProxy 2.6 pools no
connections to a dynamic server unless both options are set.
"""

_LINE_BYTES = 12_000
"""Maximum length of a batch of commands, which must fit HAProxy's buffer. Batching matters because connecting takes longer than
a command, ten times as long on a busy host.
"""

CERTIFICATES_PER_BATCH = 100
"""Number of TLS certificates loaded into HAProxy over one connection to its runtime API. HAProxy's responses are read only
after all commands are sent, so they must fit the socket's buffer.
"""

_SUCCESS_RESPONSES = ("", "New server registered.")
"""HAProxy's responses to a successful command."""

_WORD_BYTES = 2_000
"""Maximum length of an argument of an HAProxy runtime API command, so that the command fits HAProxy's buffer even if every
character is escaped.
"""

_NAMED_ROUTES = 3
"""Maximum number of HTTP routes that are listed by name in a warning about routes that HAProxy can't serve."""


class CommandRejected(StackdError):
    """HAProxy rejected a runtime API command."""

    def __init__(self, command: str, response: str) -> None:
        super().__init__("entry.proxy.refused", f"HAProxy rejected the command `{command[:80]}`: {response[:200]}")


class ServicePort(NamedTuple):
    """The destination of an HTTP route: a service, a port, and whether it speaks HTTP/2. Each destination is assigned one
    HAProxy backend.
    """

    service: str
    port: int
    http2: bool


@dataclass(slots=True)
class HaproxyState:
    """The routes, backend servers and certificates that are currently loaded in the running HAProxy.

    - `routes`: the backend for each host name and path.
    - `servers`: the active servers of each backend; `draining`: the (backend, server) pairs that finish their requests.
    - `secure`: the hosts that redirect to HTTPS; `fingerprints`: the certificate fingerprint of each host.
    - `http_challenges`: the http-01 responses by token; `tls_challenges`: the tokens of the tls-alpn-01 certificates.
    """

    routes: dict[str, str] = field(default_factory=dict)
    servers: dict[str, set[str]] = field(default_factory=dict)
    draining: set[tuple[str, str]] = field(default_factory=set)
    secure: dict[str, str] = field(default_factory=dict)
    fingerprints: dict[str, str] = field(default_factory=dict)
    http_challenges: dict[str, str] = field(default_factory=dict)
    tls_challenges: set[str] = field(default_factory=set)


class HaproxyRuntime:
    """Runtime API client for the HAProxy whose files are in `folder`. Not thread-safe."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._state = HaproxyState()
        self._pems: dict[str, bytes] = {}
        """The TLS certificates (PEM) that were passed to the previous `apply`, by host name."""
        self._rejected: dict[str, bytes] = {}

    @property
    def is_draining(self) -> bool:
        """Return True if any HAProxy backend server is draining: it gets no new requests, but may still have active ones."""
        return bool(self._state.draining)

    def info(self) -> dict[str, str]:
        """Return the fields of HAProxy's `show info`. Raises OSError if HAProxy isn't running."""
        lines = (line.partition(": ") for line in self._send("show info").splitlines())
        return {name: value for name, colon, value in lines if colon}

    def read(self, *, chains: bool = True) -> None:
        """Refresh the cached routes, backend servers and certificates by querying HAProxy. `chains=False` skips the hosts' TLS
        certificates, which take one command each.
        """
        known = self._state.fingerprints
        self._pems = {}
        self._state = HaproxyState(routes=_parse_map(self._send(f"show map {self._folder}/{ROUTE_MAP}")))
        self._state.http_challenges = _parse_map(self._send(f"show map {self._folder}/{CHALLENGE_MAP}"))
        self._state.secure = _parse_map(self._send(f"show map {self._folder}/{HTTPS_MAP}"))
        for backend_id, name, is_draining in _parse_servers(self._send("show servers state")):
            if is_draining:
                self._state.draining.add((backend_id, name))
            else:
                self._state.servers.setdefault(backend_id, set()).add(name)
        self._state.tls_challenges = set(self._list_certificates(CHALLENGE_CERTIFICATES))
        hosts = (name.replace(_WILDCARD, "*") for name in self._list_certificates(CERTIFICATES)) if chains else ()
        self._state.fingerprints = {host: self._fingerprint(host) for host in hosts} if chains else known

    def apply(self, wanted: NodeIngress) -> str:
        """Update the running HAProxy to the wanted HTTP routes, backend tasks and certificates. Once this returns, removed
        tasks get no new requests.

        A route that HAProxy can't serve doesn't affect the others. Returns a description of such routes, or "".
        """
        sites = [site for site in wanted.sites if _is_word(_route_key(site))]
        challenges = [one for one in wanted.answers if _is_word(one.token) and _is_word(one.answer)]
        chains = {chain.host: chain.pem for chain in wanted.chains if _is_word(chain.host)}
        self._load_new_certificates({host: pem for host, pem in chains.items() if host not in self._state.fingerprints})
        for host, pem in chains.items():
            if self._pems.get(host) is not pem and self._rejected.get(host) != pem:
                self._try_put_certificate(host, pem)
        self._pems = chains
        backends = self._assign_backends(sites)
        first = {_target(site): site for site in reversed(sites)}
        servers = {backend_id: _servers_of(first[target]) for target, backend_id in backends.items()}
        changes = [change for backend_id, named in servers.items() for change in self._add_servers(backend_id, named)]
        routes = {_route_key(site): backends[_target(site)] for site in sites if _target(site) in backends}
        changes += self._update_map(ROUTE_MAP, self._state.routes, routes)
        with_certificate = self._state.fingerprints.keys() & chains.keys()
        secure = {site.host for site in sites if site.secure and site.host in with_certificate} | {READY}
        changes += self._update_map(HTTPS_MAP, self._state.secure, dict.fromkeys(secure, "1"))
        answers = {one.token: one.answer for one in challenges if not one.host}
        changes += self._update_map(CHALLENGE_MAP, self._state.http_challenges, answers)
        changes += self._drain_servers(servers)
        if rejection := self._run_commands(changes):
            self.read(chains=False)
        self._sync_challenge_certificates({one.token: one for one in challenges if one.host})
        for host in self._state.fingerprints.keys() - chains.keys():
            self._remove_certificate(host)
        if rejection:
            failed = [site for site in wanted.sites if not self._is_served(site)]
            return _describe_failure(failed, f"HAProxy rejected a command: {rejection[:200]}")
        if len(sites) < len(wanted.sites):
            failed = [site for site in wanted.sites if not _is_word(_route_key(site))]
            return _describe_failure(failed, "the host or path is too long, or has spaces or control characters")
        return ""

    def _is_served(self, site: IngressRoute) -> bool:
        """Return True if an HTTP route and all of its backend tasks are loaded in HAProxy."""
        backend_id = self._state.routes.get(_route_key(site))
        return backend_id is not None and _servers_of(site).keys() <= self._state.servers.get(backend_id, set())

    def remove_drained(self) -> None:
        """Delete the HAProxy backend servers that were draining and have finished their requests. Their idle connections are
        closed at once.
        """
        if not self._state.draining:
            return
        busy = {
            (row[0], row[1])
            for row in (line.split(",") for line in self._send("show stat -1 4 -1").splitlines()[1:])
            if len(row) > 4 and row[4] not in ("", "0")
        }
        for backend_id, name in list(self._state.draining - busy):
            response = self._send(f"set server {backend_id}/{name} state maint; del server {backend_id}/{name}")
            if "deleted" in response.lower() or "No such" in response:
                self._state.draining.discard((backend_id, name))

    def exceeds_backends(self, wanted: NodeIngress) -> bool:
        """Return True if the wanted HTTP routes lead to more service ports than the fixed number of backends in HAProxy's
        configuration.
        """
        return len({_target(site) for site in wanted.sites}) > BACKENDS

    def _assign_backends(self, sites: Iterable[IngressRoute]) -> dict[ServicePort, str]:
        """Choose one of HAProxy's preallocated backends for each service port that the HTTP routes lead to. A port keeps its
        current backend if it has one, and otherwise gets a free one.
        """
        found: dict[ServicePort, str] = {}
        taken: set[str] = set()
        targets = dict.fromkeys(map(_target, sites))
        for site in sites:
            target, known = _target(site), self._state.routes.get(_route_key(site), "")
            if known and target not in found and known not in taken:
                names = self._state.servers.get(known, set())
                if not names or any(name.endswith(_suffix(target)) for name in names):
                    found[target] = known
                    taken.add(known)
        taken |= {*self._state.routes.values(), *(backend_id for backend_id, _ in self._state.draining)}
        free = (
            backend_id
            for backend_id in map(backend_name, range(BACKENDS))
            if backend_id not in taken and not self._state.servers.get(backend_id)
        )
        for target in targets:
            if target not in found and (backend_id := next(free, "")):
                found[target] = backend_id
        return found

    # These methods yield commands and record them as applied. If HAProxy rejects one, its state is read again.

    def _add_servers(self, backend_id: str, named: Mapping[str, str]) -> Iterator[str]:
        """Yield the HAProxy commands that add the missing servers of a backend."""
        present = self._state.servers.setdefault(backend_id, set())
        for name, address in named.items():
            if name in present:
                continue
            if (backend_id, name) in self._state.draining:  # the server is draining, but is wanted again
                yield f"set server {backend_id}/{name} state ready"
                self._state.draining.discard((backend_id, name))
            else:
                protocol = " proto h2" if name.endswith("h") else ""
                yield f"add server {backend_id}/{name} {_escape(address)} {_CHECKS} {_POOL}{protocol}"
                yield f"enable health {backend_id}/{name}"
                yield f"enable server {backend_id}/{name}"
            present.add(name)

    def _drain_servers(self, servers: Mapping[str, Mapping[str, str]]) -> Iterator[str]:
        """Yield the HAProxy commands that drain the backend servers that are no longer wanted."""
        for backend_id, present in self._state.servers.items():
            for name in present - servers.get(backend_id, {}).keys():
                yield f"set server {backend_id}/{name} state drain"
                present.discard(name)
                self._state.draining.add((backend_id, name))

    def _update_map(self, name: str, present: dict[str, str], wanted: Mapping[str, str]) -> Iterator[str]:
        """Yield the commands that bring an HAProxy map to the desired entries."""
        path = f"{self._folder}/{name}"
        changed = {key: value for key, value in wanted.items() if present.get(key) != value}
        for key, value in changed.items():
            yield f"{'set' if key in present else 'add'} map {path} {_escape(key)} {_escape(value)}"
        for key in present.keys() - wanted.keys():
            yield f"del map {path} {_escape(key)}"
            del present[key]
        present |= changed

    # Certificates

    def _load_new_certificates(self, chains: Mapping[str, bytes]) -> None:
        """Load new TLS certificates into HAProxy in batches. The caller retries rejected ones individually."""
        hosts = [host for host, pem in chains.items() if self._rejected.get(host) != pem]
        for first in range(0, len(hosts) if len(hosts) > 1 else 0, CERTIFICATES_PER_BATCH):
            batch = hosts[first : first + CERTIFICATES_PER_BATCH]
            commands = [
                line
                for host in batch
                for line in self._load_commands(CERTIFICATES, self._path(host), chains[host], is_new=True)
            ]
            self._send("\n".join(["prompt", *commands, "quit"]))
            listed = set(self._list_certificates(CERTIFICATES))
            taken = [host for host in batch if host.replace("*", _WILDCARD) in listed]
            self._state.fingerprints |= {host: fingerprint_of(chains[host]) for host in taken}

    def _try_put_certificate(self, host: str, pem: bytes) -> None:
        """Load one TLS certificate into HAProxy. A rejection is only logged, so that it doesn't block other hosts."""
        try:
            self._put_certificate(host, pem)
        except CommandRejected as rejected:
            self._rejected[host] = pem
            log.warning("failed to load a certificate into HAProxy: host=%s error=%s", host, rejected.message)
            self._abort_load(self._path(host), is_new=host not in self._state.fingerprints)

    def _put_certificate(self, host: str, pem: bytes) -> None:
        fingerprint = fingerprint_of(pem)
        if self._state.fingerprints.get(host) != fingerprint:
            self._load(CERTIFICATES, self._path(host), pem, is_new=host not in self._state.fingerprints)
            self._state.fingerprints[host] = fingerprint

    def _remove_certificate(self, host: str) -> None:
        self._unload(CERTIFICATES, self._path(host))
        self._state.fingerprints.pop(host, None)

    def _sync_challenge_certificates(self, wanted: Mapping[str, ChallengeResponse]) -> None:
        """Make HAProxy serve exactly the temporary certificates that answer the pending ACME tls-alpn-01 challenges in
        `wanted`, which is keyed by challenge token.
        """
        for token in self._state.tls_challenges - wanted.keys():
            self._unload(CHALLENGE_CERTIFICATES, self._path(token))
            self._state.tls_challenges.discard(token)
        for token in wanted.keys() - self._state.tls_challenges:
            try:
                self._load(
                    CHALLENGE_CERTIFICATES,
                    self._path(token),
                    make_challenge_certificate(wanted[token].host, wanted[token].answer),
                    is_new=True,
                )
                self._state.tls_challenges.add(token)
            except CommandRejected as rejected:
                log.warning(
                    "failed to load an ACME challenge certificate into HAProxy: host=%s error=%s",
                    wanted[token].host,
                    rejected.message,
                )
                self._abort_load(self._path(token), is_new=True)

    def _load(self, crt_list: str, path: str, pem: bytes, *, is_new: bool) -> None:
        """Load a TLS certificate into the running HAProxy and, if it is new, add it to the certificate list `crt_list`. Raises
        CommandRejected.
        """
        begin, end = self._load_commands(crt_list, path, pem, is_new=is_new)
        self._expect(begin, "ransaction")
        self._expect(end, "Success")

    def _load_commands(self, crt_list: str, path: str, pem: bytes, *, is_new: bool) -> tuple[str, str]:
        """Return the two HAProxy commands that upload and commit a TLS certificate."""
        text = "\n".join(line for line in pem.decode().splitlines() if line)  # an empty line would end the payload
        begin = f"{f'new ssl cert {path}; ' if is_new else ''}set ssl cert {path} <<\n{text}\n"
        return begin, f"commit ssl cert {path}{f'; add ssl crt-list {self._folder}/{crt_list} {path}' if is_new else ''}"

    def _unload(self, crt_list: str, path: str) -> None:
        self._send(f"del ssl crt-list {self._folder}/{crt_list} {path}")
        self._send(f"del ssl cert {path}")

    def _abort_load(self, path: str, *, is_new: bool) -> None:
        """Abort HAProxy's update transaction for a certificate that it rejected, and delete the certificate if it is new."""
        self._send(f"abort ssl cert {path}")
        if is_new:
            self._send(f"del ssl cert {path}")

    def _path(self, host: str) -> str:
        """Return the file path under which HAProxy knows a host's TLS certificate, escaped for a runtime API command. The
        certificate is only in HAProxy's memory, so no such file exists.
        """
        return f"{self._folder}/{_escape(host.replace('*', _WILDCARD))}.pem"

    def _list_certificates(self, crt_list: str) -> list[str]:
        """Return the names of the certificates in a crt-list, or an empty list if HAProxy has no such crt-list."""
        lines = self._send(f"show ssl crt-list {self._folder}/{crt_list}").splitlines()
        names = (line.split()[0].rpartition("/")[2] for line in lines if line.strip())
        return [name.removesuffix(".pem") for name in names if name.endswith(".pem")]

    def _fingerprint(self, host: str) -> str:
        found = _FINGERPRINT.search(self._send(f"show ssl cert {self._path(host)}"))
        return found[1] if found else ""

    # Runtime socket

    def _run_commands(self, commands: Iterable[str]) -> str:
        """Send all commands to HAProxy in order, batched into as few lines as possible. Return the first error response, or
        "".
        """
        line, size, errors = "", 0, list[str]()
        for command in (*commands, ""):
            if line and (not command or size + len(command.encode()) > _LINE_BYTES):
                errors += [output for output in self._send(line).splitlines() if output not in _SUCCESS_RESPONSES]
                line, size = "", 0
            line += f"; {command}" if line else command
            size += len(command.encode()) + 2
        return errors[0] if errors else ""

    def _expect(self, command: str, word: str) -> None:
        """Run an HAProxy command, and raise CommandRejected unless its response contains `word`. "" expects an empty
        response.
        """
        response = self._send(command).strip()
        if word not in response or (not word and response):
            raise CommandRejected(command.partition("\n")[0], response)

    def _send(self, command: str) -> str:
        """Send a command to HAProxy's runtime API socket and return the response. Raises OSError if HAProxy isn't listening."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(SOCKET_TIMEOUT_SECONDS)
            connection.connect(str(self._folder / SOCKET))
            connection.sendall(f"{command}\n".encode())
            connection.shutdown(socket.SHUT_WR)
            parts = []
            while part := connection.recv(65_536):
                parts.append(part)
        return b"".join(parts).decode(errors="replace")


def _is_word(text: str) -> bool:
    """Return True if `text` can be an argument of an HAProxy command and be read back from a map.

    No escape exists for a line ending, for the `#` that refers to a map entry, or for the `<<` that starts a payload.
    """
    is_syntax = " " in text or text.startswith("#") or text.endswith("<<")
    return text.isprintable() and not is_syntax and 0 < len(text.encode()) <= _WORD_BYTES


def _escape(word: str) -> str:
    """Escape backslashes and semicolons, so that HAProxy's runtime API reads a string without spaces as one command
    argument.
    """
    return word.replace("\\", "\\\\").replace(";", "\\;")


def _describe_failure(sites: Sequence[IngressRoute], reason: str) -> str:
    """Format a warning about HTTP routes that can't be served: the first few routes, followed by `reason`."""
    names = [f"{site.key[:100]!r} of {site.service}" for site in sites[:_NAMED_ROUTES]]
    names += [f"{len(sites) - _NAMED_ROUTES} more"] if len(sites) > _NAMED_ROUTES else []
    return f"{', '.join(names)} (other routes are served): {reason}" if names else reason


def _route_key(site: IngressRoute) -> str:
    """Return the key of an HTTP route in HAProxy's routing map: the host name and path. The trailing slash keeps /api from
    matching /apix.
    """
    return f"{site.host}{site.path.rstrip('/')}/"


def _target(site: IngressRoute) -> ServicePort:
    return ServicePort(site.service, site.port, site.http2)


def _suffix(target: ServicePort) -> str:
    return f".{target.port}{'h' if target.http2 else ''}"


def _servers_of(site: IngressRoute) -> dict[str, str]:
    """Return the addresses of a route's backend tasks by HAProxy server name. A name consists of the task ID, the port and the
    protocol.
    """
    return {f"{one.task}{_suffix(_target(site))}": _host_port(one.address, site.port) for one in site.servers}


def _host_port(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


@lru_cache(4096)
def fingerprint_of(pem: bytes) -> str:
    """Return the SHA-1 fingerprint of the first certificate in `pem`, in HAProxy's format, or "" if there is none."""
    found = _PEM.search(pem)
    try:
        content = base64.b64decode(found[1]) if found else b""
    except binascii.Error:
        return ""
    return hashlib.sha1(content, usedforsecurity=False).hexdigest().upper() if content else ""


def _parse_map(text: str) -> dict[str, str]:
    """Parse the output of `show map`. Each line has an ID, a key and a value."""
    rows = (line.split() for line in text.splitlines())
    return {row[1]: row[2] for row in rows if len(row) == 3 and row[0].startswith("0x")}


def _parse_servers(text: str) -> Iterable[tuple[str, str, bool]]:
    """Parse `show servers state` into (backend, server, is_draining) tuples. The second line names the columns."""
    lines = [line.split() for line in text.splitlines()]
    head = next((line[1:] for line in lines if line[:1] == ["#"]), [])
    for row in lines:
        if len(row) == len(head) and row[0].isdecimal():
            output = dict(zip(head, row, strict=True))
            if output["be_name"][1:].isdecimal():  # skips the internal backends for tls-alpn-01
                yield output["be_name"], output["srv_name"], int(output["srv_admin_state"]) != 0
