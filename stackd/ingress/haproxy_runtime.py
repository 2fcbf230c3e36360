"""Client for HAProxy's runtime API. It sends only the difference between the current and the desired state.

The current state is read from HAProxy, so it doesn't matter which daemon started it or what another process has changed.
"""

from __future__ import annotations

import base64
import binascii
import csv
import hashlib
import logging
import re
import socket
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.ingress import haproxy_config as config
from stackd.ingress.acme_challenges import make_challenge_certificate
from stackd.ingress.desired_state import ChallengeResponse, IngressRoute, NodeIngress
from stackd.ingress.haproxy_config import CERTIFICATES, CHALLENGE_CERTIFICATES, ROUTE_MAP, RULE_MAP, SOCKET
from stackd.ingress.haproxy_tables import Maps, Tables, entry_has_rules, is_word, map_key, plan_tables, servers_of
from stackd.ingress.hung_sessions import BusyServer, Peer
from stackd.ingress.traffic import TrafficMeter, parse_failed_answers, parse_route_counters, parse_server_counters

log = logging.getLogger(__name__)

SOCKET_TIMEOUT_SECONDS = 10.0

_WILDCARD = "_"
"""Replaces the `*` of a wildcard host in certificate names, where HAProxy doesn't allow it."""

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)
_EMPTY_LINE = re.compile(r"^\n", re.MULTILINE)
_FINGERPRINT = re.compile(r"SHA1 FingerPrint: ([0-9A-F]+)")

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

GRACE_SECONDS = 2.0
"""Time for which a rule set or a backend is kept after the last route has left it. A request that has just looked up its route
still needs both.
"""

_NAMED_ROUTES = 3
"""Maximum number of HTTP routes that are listed by name in a warning about routes that HAProxy can't serve."""


class CommandRejected(StackdError):
    """HAProxy rejected a runtime API command."""

    def __init__(self, command: str, response: str) -> None:
        super().__init__("entry.proxy.refused", f"HAProxy rejected the command `{command[:80]}`: {response[:200]}")


@dataclass(slots=True)
class HaproxyState:
    """The routes, backend servers and certificates that are currently loaded in the running HAProxy.

    - `maps`: the entries of each map.
    - `servers`: the active servers of each backend; `draining`: the (backend, server) pairs that finish their requests.
    - `fingerprints`: the certificate fingerprint of each host.
    - `tls_challenges`: the tokens of the tls-alpn-01 certificates.
    """

    maps: Maps = field(default_factory=lambda: {name: {} for name in config.MAPS})
    servers: dict[str, set[str]] = field(default_factory=dict)
    draining: set[tuple[str, str]] = field(default_factory=set)
    fingerprints: dict[str, str] = field(default_factory=dict)
    tls_challenges: set[str] = field(default_factory=set)


class HaproxyRuntime:
    """Runtime API client for the HAProxy whose files are in `folder`. Not thread-safe."""

    def __init__(self, folder: Path, *, has_lua: bool = True) -> None:
        self._has_lua = has_lua
        self._version: tuple[int, ...] = ()
        self._tables = Tables()
        self._planned_for: object = None
        """The arguments from which `_tables` were planned."""
        self._unused_since: dict[str, float] = {}
        self._idle_since: dict[tuple[str, str], float] = {}
        self._folder = folder
        self._state = HaproxyState()
        self._pems: dict[str, bytes] = {}
        """The TLS certificates (PEM) that were passed to the previous `apply`, by host name."""
        self._rejected: dict[str, bytes] = {}

    @property
    def is_draining(self) -> bool:
        """Return True if any HAProxy backend server is draining: it gets no new requests, but may still have active ones."""
        return bool(self._state.draining)

    @property
    def has_canaries(self) -> bool:
        return bool(self._tables.canaries)

    def info(self) -> dict[str, str]:
        """Return the fields of HAProxy's `show info`. Raises OSError if HAProxy isn't running."""
        lines = (line.partition(": ") for line in self._send("show info").splitlines())
        return {name: value for name, colon, value in lines if colon}

    def read(self, *, chains: bool = True) -> None:
        """Refresh the cached routes, backend servers and certificates by querying HAProxy. `chains=False` skips the hosts' TLS
        certificates, which take one command each.
        """
        known = self._state.fingerprints
        if chains or not self._version:
            self._version = tuple(map(int, re.findall(r"\d+", self.info()["Version"])[:2]))
        self._pems = {}
        *maps, servers = self._query([*(f"show map {self._folder}/{name}" for name in config.MAPS), "show servers state"])
        self._state = HaproxyState(dict(zip(config.MAPS, map(_parse_map, maps), strict=True)))
        for backend_id, name, is_draining in _parse_servers(servers):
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
        chains = certificates_in(wanted)
        self._load_new_certificates({host: pem for host, pem in chains.items() if host not in self._state.fingerprints})
        for host, pem in chains.items():
            if self._pems.get(host) is not pem and self._rejected.get(host) != pem:
                self._try_put_certificate(host, pem)
        self._pems = chains
        if dashboard := wanted.dashboard_host:
            self._confine(host for host, pem in chains.items() if host != dashboard and _mentions(pem, dashboard))
        state = self._state
        busy = {backend: frozenset[str]() for backend, _ in state.draining}
        busy |= {backend: frozenset(names) for backend, names in state.servers.items() if names}
        certified = state.fingerprints.keys() & chains.keys()
        arguments = (wanted, dict(state.maps[config.BACKEND_MAP]), busy, certified)
        tables = self._tables if arguments == self._planned_for else plan_tables(*arguments, has_lua=self._has_lua)
        # The choice between versions is in place before the first request can reach a new one.
        changes = list(self._add_servers(config.SECOND_TRIES, tables.servers.get(config.SECOND_TRIES, {})))
        changes += self._set_entries(config.VERSION_MAP, tables.maps[config.VERSION_MAP])
        changes += [change for backend_id, named in tables.servers.items() for change in self._add_servers(backend_id, named)]
        kept = self._recently_used(
            (state.maps[RULE_MAP].keys() | busy.keys()) - tables.maps[RULE_MAP].keys() - tables.servers.keys()
        )
        changes += self._update_maps(tables.maps, kept)
        changes += self._drain_servers(tables.servers, kept)
        # The choice between versions also stays until no request can reach the old one.
        changes += self._delete_entries(config.VERSION_MAP, tables.maps[config.VERSION_MAP], kept)
        self._tables = tables
        self._planned_for = arguments
        if rejection := self._run_commands(changes):
            self.read(chains=False)
        self._sync_challenge_certificates({one.token: one for one in wanted.answers if one.host and is_word(one.token)})
        for host in self._state.fingerprints.keys() - chains.keys():
            self._remove_certificate(host)
        if rejection:
            failed = [site for site in wanted.sites if not self._is_served(site)]
            return _describe_failure(failed, f"HAProxy rejected a command: {rejection[:200]}")
        return "; ".join(_describe_failure(sites, reason) for reason, sites in tables.failures.items())

    def _recently_used(self, unused: Set[str]) -> set[str]:
        """Return the `unused` HAProxy backends and route rule sets that were in use within the last GRACE_SECONDS."""
        now = time.monotonic()
        self._unused_since = {name: self._unused_since.get(name, now) for name in unused}
        return {name for name, since in self._unused_since.items() if now - since < GRACE_SECONDS}

    def _is_served(self, site: IngressRoute) -> bool:
        """Return True if an HTTP route and all of its backend tasks are loaded in HAProxy."""
        entry = self._state.maps[ROUTE_MAP].get(map_key(site))
        return entry is not None and servers_of(site).keys() <= self._state.servers.get(entry.partition("|")[0], set())

    def measure(self, meter: TrafficMeter) -> None:
        """Read HAProxy's request counters into `meter`."""
        tables = (f"show table {config.COUNTERS}", f"show table {config.FAILED_ANSWERS}")
        routes, failed, servers = self._query([*tables, "show stat -1 4 -1"])
        meter.record(
            parse_route_counters(routes), parse_server_counters(servers), self._tables.route_names, parse_failed_answers(failed)
        )

    def measure_canaries(self, meter: TrafficMeter) -> bool:
        """Read HAProxy's request counters into `meter`, for the backends that have canary tasks. Return True if the meter has
        new counts to report.
        """
        backends = self._tables.canaries.items()
        return meter.record_compared({one: parse_server_counters(self._send(f"show stat {one[0]} 4 -1")) for one in backends})

    def remove_drained(self) -> list[BusyServer]:
        """Delete the HAProxy backend servers that were draining and have finished their requests. Each stays for GRACE_SECONDS,
        because a request between two attempts to connect still refers to its server, without being counted.

        Return the draining servers that still have sessions.
        """
        if not self._state.draining:
            return []
        rows = csv.DictReader(self._send("show stat -1 4 -1").removeprefix("# ").splitlines())
        busy = [
            BusyServer(row["pxname"], row["svname"], row["addr"] or "")
            for row in rows
            if (row["pxname"], row["svname"]) in self._state.draining and row["scur"] not in ("", "0")
        ]
        idle = self._state.draining - {(server.backend, server.name) for server in busy}
        now = time.monotonic()
        self._idle_since = {server: self._idle_since.get(server, now) for server in idle}
        for backend_id, name in [server for server, since in self._idle_since.items() if now - since >= GRACE_SECONDS]:
            response = self._send(f"set server {backend_id}/{name} state maint; del server {backend_id}/{name}")
            if "deleted" in response.lower() or "No such" in response:
                self._state.draining.discard((backend_id, name))
        return busy

    def has_waiting_requests(self) -> bool:
        rows = csv.DictReader(self._send("show stat -1 1 -1").removeprefix("# ").splitlines())
        return any(row["pxname"] == "wait" and row["scur"] != "0" for row in rows)

    def report_departed(self, clients: Iterable[Peer]) -> None:
        """Tell `waiting.lua` which clients have closed their connections. Raises CommandRejected."""
        commands = (f"set table {config.DEPARTED} key {address}:{port} data.gpt0 1" for address, port in clients)
        if rejection := self._run_commands(commands):
            raise CommandRejected(f"set table {config.DEPARTED}", rejection)

    # These methods yield commands and record them as applied. If HAProxy rejects one, its state is read again.

    def _add_servers(self, backend_id: str, named: Mapping[str, str]) -> Iterator[str]:
        """Yield the HAProxy commands that add the missing servers of a backend."""
        present = self._state.servers.setdefault(backend_id, set())
        for name, address in named.items():
            if name in present:
                continue
            if (backend_id, name) in self._state.draining:  # the server is draining, but is wanted again
                yield f"set server {backend_id}/{name} state ready"
                self._idle_since.pop((backend_id, name), None)
                self._state.draining.discard((backend_id, name))
            else:
                options = config.server_options(backend_id, name, self._version)
                yield f"add server {backend_id}/{name} {_escape(address)} {options}"
                if name != config.WAITING:
                    yield f"enable health {backend_id}/{name}"
                yield f"enable server {backend_id}/{name}"
            present.add(name)

    def _drain_servers(self, servers: Mapping[str, Mapping[str, str]], kept: Set[str]) -> Iterator[str]:
        """Yield the HAProxy commands that drain the backend servers that are no longer wanted, except in `kept` backends.

        The server WAITING goes last, because the requests of a draining task need it if that task drops them.
        """
        finishing = {backend_id for backend_id, name in self._state.draining if name != config.WAITING}
        for backend_id, present in self._state.servers.items():
            if backend_id in kept:
                continue
            unwanted = present - servers.get(backend_id, {}).keys()
            if backend_id in finishing and backend_id not in servers:
                unwanted.discard(config.WAITING)
            for name in unwanted:
                yield f"set server {backend_id}/{name} state drain"
                present.discard(name)
                self._state.draining.add((backend_id, name))

    def _update_maps(self, wanted: Maps, kept: Set[str]) -> Iterator[str]:
        """Yield the commands that update all maps but that of the versions. They are ordered so that no request bypasses a
        route's rules: routes with rules are added first and deleted last. The rule sets in `kept` are not deleted.
        """
        names = [name for name in config.MAPS if name != config.VERSION_MAP]
        for name in names:
            yield from self._set_entries(name, wanted[name])
        for name in reversed(names):
            yield from self._delete_entries(name, wanted[name], kept)

    def _delete_entries(self, name: str, wanted: Mapping[str, str], kept: Set[str]) -> Iterator[str]:
        """Yield the commands that delete the entries of one map that are neither wanted nor `kept`, shortest keys first."""
        present = self._state.maps[name]
        stale = present.keys() - wanted.keys() - kept
        for key in sorted(stale, key=lambda key: (entry_has_rules(present[key]), len(key))):
            yield f"del map {self._folder}/{name} {_escape(key)}"
            del present[key]

    def _set_entries(self, name: str, wanted: Mapping[str, str]) -> Iterator[str]:
        """Yield the commands that add and change the entries of one map, longest keys first."""
        present = self._state.maps[name]
        changed = {key: value for key, value in wanted.items() if present.get(key) != value}
        for key in sorted(changed, key=lambda key: (not entry_has_rules(changed[key]), -len(key))):
            yield f"{'set' if key in present else 'add'} map {self._folder}/{name} {_escape(key)} {_escape(changed[key])}"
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

    def _confine(self, hosts: Iterable[str]) -> None:
        """Present each host's certificate only for their own name. HAProxy otherwise presents one for every name in it."""
        if loaded := [host for host in hosts if host in self._state.fingerprints]:
            crt_list = f"{self._folder}/{CERTIFICATES}"
            lines = self._send(f"show ssl crt-list {crt_list}").splitlines()
            for host in loaded:
                if (line := f"{self._path(host)} {host}") not in lines:
                    self._expect(
                        f"del ssl crt-list {crt_list} {self._path(host)}; add ssl crt-list {crt_list} <<\n{line}\n", "Success"
                    )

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
        return f"{self._folder}/{_escape(certificate_file(host))}"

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

    def _query(self, commands: Sequence[str]) -> list[str]:
        """Send `show` commands over one connection, and return the response to each. An empty line ends a response."""
        *responses, _ = _EMPTY_LINE.split(self._send("; ".join(commands)))
        if len(responses) != len(commands):  # an error message may have empty lines of its own
            return [self._send(command) for command in commands]
        return responses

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


def certificates_in(wanted: NodeIngress) -> dict[str, bytes]:
    """Return the TLS certificates to load, by host name."""
    return {chain.host: chain.pem for chain in wanted.chains if is_word(chain.host) and "/" not in chain.host}


def certificate_file(host: str) -> str:
    """Return the file name under which HAProxy knows a host's TLS certificate."""
    return f"{host.replace('*', _WILDCARD)}.pem"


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


@lru_cache(4096)
def fingerprint_of(pem: bytes) -> str:
    """Return the SHA-1 fingerprint of the first certificate in `pem`, in HAProxy's format, or "" if there is none."""
    content = _first_certificate(pem)
    return hashlib.sha1(content, usedforsecurity=False).hexdigest().upper() if content else ""


@lru_cache(4096)
def _mentions(pem: bytes, host: str) -> bool:
    """Return True if the first certificate in `pem` may be for `host`, in any of the text encodings of X.509."""
    return host.encode() in _first_certificate(pem).replace(b"\0", b"").lower()


def _first_certificate(pem: bytes) -> bytes:
    found = _PEM.search(pem)
    try:
        return base64.b64decode(found[1]) if found else b""
    except binascii.Error:
        return b""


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
            if output["be_name"][1:].isdecimal():  # skips the internal backends
                yield output["be_name"], output["srv_name"], int(output["srv_admin_state"]) != 0
