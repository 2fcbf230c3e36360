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
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.ingress.acme_challenges import chain_for
from stackd.ingress.desired_state import Answer, NodeEntry, Site
from stackd.ingress.haproxy_config import ANSWERS, BACKENDS, CERTIFICATES, PROOFS, READY, ROUTES, SECURE, SOCKET, backend

log = logging.getLogger(__name__)

TALK_SECONDS = 10.0

_STAR = "_"
"""Replaces the `*` of a wildcard host in certificate names, where HAProxy doesn't allow it."""

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)
_FINGERPRINT = re.compile(r"SHA1 FingerPrint: ([0-9A-F]+)")
_CHECKS = "check inter 30s fastinter 500ms downinter 1s fall 2 rise 1 observe layer4 error-limit 1 on-error fastinter"
"""Health check options. Managers decide which tasks get requests, so only unreachable tasks are checked often: some servers log
every check.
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

CHAINS_PER_TALK = 100
"""Number of certificates loaded per connection. The responses aren't read meanwhile, so they must fit the socket's buffer."""

_DONE = ("", "New server registered.")
"""HAProxy's responses to a successful command."""


class Refused(StackdError):
    """HAProxy rejected a runtime API command."""

    def __init__(self, command: str, answer: str) -> None:
        super().__init__("entry.proxy.refused", f"HAProxy rejected the command `{command[:80]}`: {answer[:200]}")


class Target(NamedTuple):
    """A service port and protocol. Each one is assigned an HAProxy backend."""

    service: str
    port: int
    http2: bool


@dataclass(slots=True)
class Served:
    """The current state of HAProxy.

    - `routes`: the backend for each route key.
    - `servers`: the active servers of each backend; `draining`: the (backend, server) pairs that finish their requests.
    - `secure`: the hosts that redirect to HTTPS; `fingerprints`: the certificate fingerprint of each host.
    - `http_challenges`: the http-01 responses by token; `tls_challenges`: the tokens of the tls-alpn-01 certificates.
    """

    routes: dict[str, str] = field(default_factory=dict)
    servers: dict[str, set[str]] = field(default_factory=dict)
    leaving: set[tuple[str, str]] = field(default_factory=set)
    secure: dict[str, str] = field(default_factory=dict)
    chains: dict[str, str] = field(default_factory=dict)
    answers: dict[str, str] = field(default_factory=dict)
    proofs: set[str] = field(default_factory=set)


class Runtime:
    """Runtime API client for the HAProxy whose files are in `folder`. Not thread-safe."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._served = Served()
        self._pems: dict[str, bytes] = {}
        """The certificates of the previous `apply`, by host."""
        self._refused: dict[str, bytes] = {}

    @property
    def is_draining(self) -> bool:
        """Return True if any server is draining: it gets no new requests, but may still have active ones."""
        return bool(self._served.leaving)

    def info(self) -> dict[str, str]:
        """Return the fields of HAProxy's `show info`. Raises OSError if HAProxy isn't running."""
        lines = (line.partition(": ") for line in self._say("show info").splitlines())
        return {name: value for name, colon, value in lines if colon}

    def read(self, *, chains: bool = True) -> None:
        """Read the current state from HAProxy. Certificates are optional, because each needs its own command."""
        known = self._served.chains
        self._pems = {}
        self._served = Served(routes=_map(self._say(f"show map {self._folder}/{ROUTES}")))
        self._served.answers = _map(self._say(f"show map {self._folder}/{ANSWERS}"))
        self._served.secure = _map(self._say(f"show map {self._folder}/{SECURE}"))
        for place, name, is_leaving in _servers(self._say("show servers state")):
            if is_leaving:
                self._served.leaving.add((place, name))
            else:
                self._served.servers.setdefault(place, set()).add(name)
        self._served.proofs = set(self._listed(PROOFS))
        hosts = (name.replace(_STAR, "*") for name in self._listed(CERTIFICATES)) if chains else ()
        self._served.chains = {host: self._fingerprint(host) for host in hosts} if chains else known

    def apply(self, wanted: NodeEntry) -> None:
        """Apply the desired state to HAProxy. Once this returns, removed tasks get no new requests."""
        chains = {chain.host: chain.pem for chain in wanted.chains}
        self._put_new_chains({host: pem for host, pem in chains.items() if host not in self._served.chains})
        for host, pem in chains.items():
            if self._pems.get(host) is not pem and self._refused.get(host) != pem:
                self._try_to_put_chain(host, pem)
        self._pems = chains
        backends = self._backends(wanted.sites)
        first = {_target(site): site for site in reversed(wanted.sites)}
        servers = {place: _servers_of(first[target]) for target, place in backends.items()}
        changes = [change for place, named in servers.items() for change in self._added(place, named)]
        routes = {_key(site): backends[_target(site)] for site in wanted.sites if _target(site) in backends}
        changes += self._mapped(ROUTES, self._served.routes, routes)
        with_chain = self._served.chains.keys() & chains.keys()
        secure = {site.host for site in wanted.sites if site.secure and site.host in with_chain} | {READY}
        changes += self._mapped(SECURE, self._served.secure, dict.fromkeys(secure, "1"))
        answers = {one.token: one.answer for one in wanted.answers if not one.host}
        changes += self._mapped(ANSWERS, self._served.answers, answers)
        changes += self._withdrawn(servers)
        self._change(changes)
        self._settle_proofs({one.token: one for one in wanted.answers if one.host})
        for host in self._served.chains.keys() - chains.keys():
            self._drop_chain(host)

    def sweep(self) -> None:
        """Delete the draining servers that have no active requests. Their idle connections are closed at once."""
        if not self._served.leaving:
            return
        busy = {
            (row[0], row[1])
            for row in (line.split(",") for line in self._say("show stat -1 4 -1").splitlines()[1:])
            if len(row) > 4 and row[4] not in ("", "0")
        }
        for place, name in list(self._served.leaving - busy):
            answer = self._say(f"set server {place}/{name} state maint; del server {place}/{name}")
            if "deleted" in answer.lower() or "No such" in answer:
                self._served.leaving.discard((place, name))

    def lacking_room(self, wanted: NodeEntry) -> bool:
        """Return True if the routes need more backends than HAProxy has preallocated."""
        return len({_target(site) for site in wanted.sites}) > BACKENDS

    def _backends(self, sites: Iterable[Site]) -> dict[Target, str]:
        """Assign a backend to each service port: its current one if it has one, otherwise a free one."""
        found: dict[Target, str] = {}
        taken: set[str] = set()
        targets = dict.fromkeys(map(_target, sites))
        for site in sites:
            target, known = _target(site), self._served.routes.get(_key(site), "")
            if known and target not in found and known not in taken:
                names = self._served.servers.get(known, set())
                if not names or any(name.endswith(_suffix(target)) for name in names):
                    found[target] = known
                    taken.add(known)
        taken |= {*self._served.routes.values(), *(place for place, _ in self._served.leaving)}
        free = (place for place in map(backend, range(BACKENDS)) if place not in taken and not self._served.servers.get(place))
        for target in targets:
            if target not in found and (place := next(free, "")):
                found[target] = place
        return found

    # These methods yield commands and record them as applied. If HAProxy rejects one, its state is read again.

    def _added(self, place: str, named: Mapping[str, str]) -> Iterator[str]:
        """Yield the commands that add the missing servers of a backend."""
        present = self._served.servers.setdefault(place, set())
        for name, address in named.items():
            if name in present:
                continue
            if (place, name) in self._served.leaving:  # the server is draining, but is wanted again
                yield f"set server {place}/{name} state ready"
                self._served.leaving.discard((place, name))
            else:
                protocol = " proto h2" if name.endswith("h") else ""
                yield f"add server {place}/{name} {address} {_CHECKS} {_POOL}{protocol}"
                yield f"enable health {place}/{name}"
                yield f"enable server {place}/{name}"
            present.add(name)

    def _withdrawn(self, servers: Mapping[str, Mapping[str, str]]) -> Iterator[str]:
        """Yield the commands that drain the servers that are no longer wanted."""
        for place, present in self._served.servers.items():
            for name in present - servers.get(place, {}).keys():
                yield f"set server {place}/{name} state drain"
                present.discard(name)
                self._served.leaving.add((place, name))

    def _mapped(self, name: str, present: dict[str, str], wanted: Mapping[str, str]) -> Iterator[str]:
        """Yield the commands that bring an HAProxy map to the desired entries."""
        path = f"{self._folder}/{name}"
        changed = {key: value for key, value in wanted.items() if present.get(key) != value}
        for key, value in changed.items():
            yield f"{'set' if key in present else 'add'} map {path} {key} {value}"
        for key in present.keys() - wanted.keys():
            yield f"del map {path} {key}"
            del present[key]
        present |= changed

    # Certificates

    def _put_new_chains(self, chains: Mapping[str, bytes]) -> None:
        """Load new certificates in batches. The caller retries rejected ones individually."""
        hosts = [host for host, pem in chains.items() if self._refused.get(host) != pem]
        for first in range(0, len(hosts) if len(hosts) > 1 else 0, CHAINS_PER_TALK):
            some = hosts[first : first + CHAINS_PER_TALK]
            talk = [line for host in some for line in self._loading(CERTIFICATES, self._path(host), chains[host], is_new=True)]
            self._say("\n".join(["prompt", *talk, "quit"]))
            listed = set(self._listed(CERTIFICATES))
            taken = [host for host in some if host.replace("*", _STAR) in listed]
            self._served.chains |= {host: fingerprint_of(chains[host]) for host in taken}

    def _try_to_put_chain(self, host: str, pem: bytes) -> None:
        """Load one certificate. A rejection is only logged, so that it doesn't block other hosts."""
        try:
            self._put_chain(host, pem)
        except Refused as refused:
            self._refused[host] = pem
            log.warning("failed to load a certificate into HAProxy: host=%s error=%s", host, refused.message)
            self._give_up(self._path(host), is_new=host not in self._served.chains)

    def _put_chain(self, host: str, pem: bytes) -> None:
        fingerprint = fingerprint_of(pem)
        if self._served.chains.get(host) != fingerprint:
            self._load(CERTIFICATES, self._path(host), pem, is_new=host not in self._served.chains)
            self._served.chains[host] = fingerprint

    def _drop_chain(self, host: str) -> None:
        self._unload(CERTIFICATES, self._path(host))
        self._served.chains.pop(host, None)

    def _settle_proofs(self, wanted: Mapping[str, Answer]) -> None:
        """Load and unload tls-alpn-01 challenge certificates to match `wanted`, which is keyed by token."""
        for token in self._served.proofs - wanted.keys():
            self._unload(PROOFS, self._path(token))
            self._served.proofs.discard(token)
        for token in wanted.keys() - self._served.proofs:
            try:
                self._load(PROOFS, self._path(token), chain_for(wanted[token].host, wanted[token].answer), is_new=True)
                self._served.proofs.add(token)
            except Refused as refused:
                log.warning(
                    "failed to load an ACME challenge certificate into HAProxy: host=%s error=%s",
                    wanted[token].host,
                    refused.message,
                )
                self._give_up(self._path(token), is_new=True)

    def _load(self, where: str, path: str, pem: bytes, *, is_new: bool) -> None:
        """Load a certificate and, if it is new, add it to a crt-list. Raises CommandRejected."""
        begin, end = self._loading(where, path, pem, is_new=is_new)
        self._expect(begin, "ransaction")
        self._expect(end, "Success")

    def _loading(self, where: str, path: str, pem: bytes, *, is_new: bool) -> tuple[str, str]:
        """Return the two commands that upload and commit a certificate."""
        text = "\n".join(line for line in pem.decode().splitlines() if line)  # an empty line would end the payload
        begin = f"{f'new ssl cert {path}; ' if is_new else ''}set ssl cert {path} <<\n{text}\n"
        return begin, f"commit ssl cert {path}{f'; add ssl crt-list {self._folder}/{where} {path}' if is_new else ''}"

    def _unload(self, where: str, path: str) -> None:
        self._say(f"del ssl crt-list {self._folder}/{where} {path}")
        self._say(f"del ssl cert {path}")

    def _give_up(self, path: str, *, is_new: bool) -> None:
        """Abort the transaction of a rejected certificate, and delete the certificate if it is new."""
        self._say(f"abort ssl cert {path}")
        if is_new:
            self._say(f"del ssl cert {path}")

    def _path(self, host: str) -> str:
        """Return HAProxy's name for the certificate of a host. No such file exists."""
        return f"{self._folder}/{host.replace('*', _STAR)}.pem"

    def _listed(self, where: str) -> list[str]:
        """Return the names of the certificates in a crt-list, or an empty list if HAProxy has no such crt-list."""
        lines = self._say(f"show ssl crt-list {self._folder}/{where}").splitlines()
        names = (line.split()[0].rpartition("/")[2] for line in lines if line.strip())
        return [name.removesuffix(".pem") for name in names if name.endswith(".pem")]

    def _fingerprint(self, host: str) -> str:
        found = _FINGERPRINT.search(self._say(f"show ssl cert {self._path(host)}"))
        return found[1] if found else ""

    # Runtime socket

    def _change(self, commands: Iterable[str]) -> None:
        """Run commands in order, batched into as few lines as possible. Raises CommandRejected."""
        line = ""
        for command in (*commands, ""):
            if line and (not command or len(line) + len(command) > _LINE_BYTES):
                wrong = next((said for said in self._say(line).splitlines() if said not in _DONE), "")
                if wrong:
                    raise Refused(line, wrong)
                line = ""
            line += f"; {command}" if line else command

    def _expect(self, command: str, word: str) -> None:
        """Run a command, and raise CommandRejected unless its response contains `word`. "" expects an empty response."""
        answer = self._say(command).strip()
        if word not in answer or (not word and answer):
            raise Refused(command.partition("\n")[0], answer)

    def _say(self, command: str) -> str:
        """Send a command and return the response. Raises OSError if HAProxy isn't listening."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(TALK_SECONDS)
            connection.connect(str(self._folder / SOCKET))
            connection.sendall(f"{command}\n".encode())
            connection.shutdown(socket.SHUT_WR)
            parts = []
            while part := connection.recv(65_536):
                parts.append(part)
        return b"".join(parts).decode(errors="replace")


def _key(site: Site) -> str:
    """Return the map key of a route: its host and path. The trailing slash keeps /api from matching /apix."""
    return f"{site.host}{site.path.rstrip('/')}/"


def _target(site: Site) -> Target:
    return Target(site.service, site.port, site.http2)


def _suffix(target: Target) -> str:
    return f".{target.port}{'h' if target.http2 else ''}"


def _servers_of(site: Site) -> dict[str, str]:
    """Return the addresses of a route's servers by name. A name consists of the task ID, the port and the protocol."""
    return {f"{one.task}{_suffix(_target(site))}": _place(one.address, site.port) for one in site.servers}


def _place(address: str, port: int) -> str:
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


def _map(text: str) -> dict[str, str]:
    """Parse the output of `show map`. Each line has an ID, a key and a value."""
    rows = (line.split() for line in text.splitlines())
    return {row[1]: row[2] for row in rows if len(row) == 3 and row[0].startswith("0x")}


def _servers(text: str) -> Iterable[tuple[str, str, bool]]:
    """Parse `show servers state` into (backend, server, is_draining) tuples. The second line names the columns."""
    lines = [line.split() for line in text.splitlines()]
    head = next((line[1:] for line in lines if line[:1] == ["#"]), [])
    for row in lines:
        if len(row) == len(head) and row[0].isdecimal():
            said = dict(zip(head, row, strict=True))
            if said["be_name"][1:].isdecimal():  # skips the internal backends for tls-alpn-01
                yield said["be_name"], said["srv_name"], int(said["srv_admin_state"]) != 0
