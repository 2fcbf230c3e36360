"""Translation of the desired routes into the contents of HAProxy's maps and backends. No I/O.

A route's entry in the route map is `BACKEND|ID|PATH LENGTH|RULE SET|TARGET|MODE`. A request that waits finds its backend
again by the target, since the next task may have another port. The mode tells the configuration how much work a request needs,
so that a host name without rules never runs Lua:

    -   none
    r   the route has rules
    o   another route of the host has rules, so an unusual path is normalized
    or  both
    a   as `o`, but every path is normalized, because a route's own path is unusual (`ar` with rules)

A route that cannot be loaded with all of its rules answers 503. If it were left out, its requests would match a route with a
shorter path prefix and bypass the rules.

The target map has an entry for each target (`_add_target`), and one for each server whose task is meant to go on serving.

A destination gets another backend when all of its tasks have gone. HAProxy repeats a failed try within its backend, so such a
request reaches the next task only by way of `waiting.lua`, which may refuse it.

The version map has entries for a backend only while its tasks have two versions:

    BACKEND.mixed        present if missing assets are tried again; without it, HAProxy reads no other entry
    BACKEND.after.CRC    the server for that, by the checksum of the one that has answered 404
    BACKEND.spare.SERVER the server that is asked if that one can't be reached
    BACKEND.choices      the number of tasks that get new requests, unless all do
    BACKEND.first.N      the server of each of them
    BACKEND.fallback.N   its predecessor, or else `-`, which leaves the choice to HAProxy
    SERVER.unproven      present if HAProxy must see the server answer first, and until then balances its share
"""

from __future__ import annotations

import hashlib
import re
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote, unquote_to_bytes

from msgspec.structs import replace

from stackd.engine.state.values import IngressSettings
from stackd.engine.state.values.sources import WEBHOOK_PATH
from stackd.ingress import haproxy_config as config
from stackd.ingress.desired_state import EXACT_END, AuthService, IngressRoute, Listener, NodeIngress, RouteBackend, map_paths
from stackd.ingress.rule_encoding import HTTPS_ONLY, encode_detour, encode_rules, encode_status
from stackd.ingress.versions import first_choices, second_choices, spare_choices, unproven_tasks
from stackd.spec.routing.rules import NO_RULES

MAX_WORD_BYTES = 2_000
"""Maximum length of a key in one of HAProxy's maps."""

MAX_RULES_BYTES = 48_000
"""Maximum length of the encoded rules of one route, which must fit HAProxy's buffer."""

_TOO_LONG = f"the rules of one route are limited to {MAX_RULES_BYTES} bytes"
_NO_ROUTE = "-"
_USUAL_PATH = re.compile(r"[a-z0-9._~/-]*")
_SAFE_IN_PATH = "/!$&'()*+,=@"

Maps = dict[str, dict[str, str]]
"""The entries of HAProxy's maps, by file name."""


class Destination(NamedTuple):
    """A service's port and protocol, to which the ingress proxy forwards requests. Each destination has one HAProxy backend.
    `protocol` is "" for plain HTTP, "h" for HTTP/2 or "s" for TLS. `others` has the ports and protocols of the tasks of other
    versions.
    """

    service: str
    port: int
    protocol: str
    compress: bool = False
    others: tuple[str, ...] = ()

    @property
    def key(self) -> str:
        return _digest(repr((self.service, self.port, self.protocol, self.compress, *self.others)))

    @property
    def backend_kind(self) -> config.BackendKind:
        if self.compress:
            return config.BackendKind.COMPRESSING
        return config.BackendKind.HTTP2 if self.protocol == "h" else config.BackendKind.PLAIN


@dataclass(slots=True)
class Tables:
    """The desired contents of HAProxy's maps and backends. `servers` has the address of each server by backend, `route_names`
    the routes by the ID under which requests are counted, and `failures` the routes that can't be served, by reason. `canaries`
    has the names of the canary servers of each backend that has any.
    """

    maps: Maps = field(default_factory=lambda: {name: {} for name in config.MAPS})
    servers: dict[str, dict[str, str]] = field(default_factory=dict)
    route_names: dict[str, str] = field(default_factory=dict)
    canaries: dict[str, frozenset[str]] = field(default_factory=dict)
    failures: defaultdict[str, list[IngressRoute]] = field(default_factory=lambda: defaultdict(list))


def plan_tables(
    wanted: NodeIngress, backends: Mapping[str, str], busy: Mapping[str, Set[str]], certified: Collection[str], *, has_lua: bool
) -> Tables:
    """Return the HAProxy map entries and backend servers for the `wanted` routes.

    `backends` is the current backend map, whose assignments are kept. `busy` backends still have servers and are not reused.
    It names those that aren't draining. `certified` are the host names whose certificate HAProxy has.
    """
    tables = Tables()
    wanted = _with_https_rules(wanted, certified, has_lua=has_lua)
    _assign_backends(tables, wanted.sites, backends, busy)
    for site in wanted.sites:
        for target in _targets(site):
            _add_target(tables, target, can_wait=has_lua and not site.is_dashboard)
    rule_sets = {site.key: _rule_set(tables, site, has_lua=has_lua) for site in wanted.sites}
    by_host: defaultdict[str, list[IngressRoute]] = defaultdict(list)
    for site in wanted.sites:
        if is_word(map_key(site)):
            by_host[site.host].append(site)
        else:
            tables.failures["the host or path is too long, or has spaces or control characters"].append(site)
    for host, sites in by_host.items():
        wildcards = by_host.get(f"*.{host.partition('.')[2]}", ()) if not host.startswith("*") else ()
        if (wildcards or not has_lua) and sum(map(_is_root, sites)) == 1:  # leave the paths that no router matches to them
            sites = [one for one in sites if not (one.cell and one.status == 404 and _is_root(one))]
        reachable = sites if any(map(_is_root, sites)) else [*sites, *wildcards]
        is_guarded = any(one.has_rules for one in reachable) and not all(map(_is_root, reachable))
        is_usual = all(_USUAL_PATH.fullmatch(_path_of(one)) for one in reachable)
        _add_routes(tables, sites, rule_sets, ("o" if is_usual else "a") if is_guarded else "")
        if is_guarded:  # a path that matches no route as it is written may match one once it is normalized
            tables.maps[config.ROUTE_MAP].setdefault(f"{host}/", f"{_NO_ROUTE}||0|||a")
    secure = {site.host: "1" for site in wanted.sites if site.secure and site.host in certified}
    tables.maps[config.HTTPS_MAP] = secure | {config.READY: _log_mode(wanted.settings)}
    answers = (one for one in wanted.answers if not one.host and is_word(one.token) and is_word(one.answer))
    tables.maps[config.CHALLENGE_MAP] = {one.token: one.answer for one in answers}
    tables.maps[config.WEBHOOK_MAP] = {f"{webhook.host}{WEBHOOK_PATH}{webhook.source}": "1" for webhook in wanted.webhooks}
    tables.maps[config.TRUSTED_MAP] = dict.fromkeys(wanted.settings.trusted_proxies, "1")
    return tables


def _log_mode(settings: IngressSettings) -> str:
    if settings.access_log:
        return config.LOGGING
    return config.KEEPING if settings.keep_requests else "1"


def _with_https_rules(wanted: NodeIngress, certified: Collection[str], *, has_lua: bool) -> NodeIngress:
    """Leave `is_https_only` set only on the routes that need a rule for it. With a certificate, the whole host redirects."""
    can_tell_scheme = has_lua or not wanted.settings.trusted_proxies

    def settled(site: IngressRoute) -> IngressRoute:
        if site.host in certified or not can_tell_scheme:
            return replace(site, is_https_only=False)
        return replace(site, rules=site.rules or NO_RULES)

    return replace(wanted, sites=tuple(settled(site) if site.is_https_only else site for site in wanted.sites))


def _assign_backends(
    tables: Tables, sites: Sequence[IngressRoute], current: Mapping[str, str], busy: Mapping[str, Set[str]]
) -> None:
    """Assign one of HAProxy's preallocated backends to each routed service port, and add the service's tasks to it as servers.
    A service with canary tasks gets a second backend with only those tasks, for requests that have the canary header.
    """
    targets = {_destination(one): one for site in sites for one in _targets(site)}
    taken = {*current.values(), *busy}
    free = {kind: (name for name in config.backend_names(kind) if name not in taken) for kind in config.BackendKind}

    def take_free(destination: Destination) -> str:
        return next(free[destination.backend_kind], "") or next(free[config.BackendKind.PLAIN], "")

    for destination, target in targets.items():
        if backend := current.get(destination.key) or take_free(destination):
            tables.maps[config.BACKEND_MAP][destination.key] = backend
            tables.servers[backend] = servers_of(target)
    for destination in targets:  # afterwards, because a new destination has the better claim to a free backend
        old = current.get(destination.key, "")
        if old and _loses_all_tasks(busy.get(old, ()), tables.servers[old]) and (new := next(free[_kind_of(old)], "")):
            tables.maps[config.BACKEND_MAP][destination.key] = new
            tables.servers[new] = tables.servers[old]
            tables.servers[old] = {config.WAITING: config.WAITING_ADDRESS}
    for destination, target in targets.items():
        if backend := tables.maps[config.BACKEND_MAP].get(destination.key, ""):
            _add_versions(tables, backend, target)
    for destination, target in targets.items():
        backend, key = tables.maps[config.BACKEND_MAP].get(destination.key, ""), f"{destination.key}-canary"
        if not backend or not (servers := servers_of(target, only_canaries=True)):
            continue
        tables.canaries[backend] = frozenset(servers)
        second = current.get(key) or take_free(destination)
        tables.maps[config.CANARY_MAP][backend] = second or _NO_ROUTE  # without a free backend, answer 503
        if second:
            tables.maps[config.BACKEND_MAP][key] = second
            tables.servers[second] = servers


def _loses_all_tasks(present: Collection[str], wanted: Collection[str]) -> bool:
    """Return True if a backend whose requests can wait has tasks, and keeps none of them."""
    tasks = set(present) - {config.WAITING}
    return config.WAITING in present and bool(tasks) and tasks.isdisjoint(wanted)


def _kind_of(backend: str) -> config.BackendKind:
    return config.BackendKind(backend[0])


def _add_versions(tables: Tables, backend: str, target: IngressRoute | AuthService) -> None:
    """Add a backend's entries to the version map, and the servers for its second tries."""
    partners = second_choices(target.servers)
    if not partners:
        return
    entries = tables.maps[config.VERSION_MAP]
    entries[f"{backend}.mixed"] = "1"
    for task in unproven_tasks(target.servers):
        entries[f"{_server_name(target, task)}.unproven"] = "1"
    if choices := first_choices(target.servers):
        entries[f"{backend}.choices"] = str(len(choices))
    for number, (task, predecessor) in enumerate(choices):
        entries[f"{backend}.first.{number}"] = _server_name(target, task)
        entries[f"{backend}.fallback.{number}"] = _server_name(target, predecessor) if predecessor else "-"
    servers = tables.servers.setdefault(config.SECOND_TRIES, {})
    spares = spare_choices(target.servers)
    for task, other in partners.items():
        checksum = zlib.crc32(_server_name(target, task).encode())
        name = _server_name(target, other)
        entries[f"{backend}.after.{checksum}"] = name
        servers[name] = _server_address(target, other)
        if spare := spares.get(other):
            entries[f"{backend}.spare.{name}"] = _server_name(target, spare)
            servers[_server_name(target, spare)] = _server_address(target, spare)


def _add_target(tables: Tables, target: IngressRoute | AuthService, *, can_wait: bool) -> None:
    """Let requests find a target's backend again, and wait wherever there is a task, which may crash, or one is expected. An
    entry is WAITING, or the backend with a digest of its tasks.
    """
    if not (backend := _backend(tables, target)):
        return
    if servers := servers_of(target):
        tables.maps[config.TARGET_MAP] |= dict.fromkeys(servers, "1")
        tasks = _digest(" ".join(server.task for server in target.servers))
        entry = f"{backend}|{tasks}"
    elif target.waits and can_wait:
        entry = config.WAITING
    else:
        return
    tables.maps[config.TARGET_MAP][_target_key(target)] = entry
    if can_wait:
        tables.servers[backend][config.WAITING] = config.WAITING_ADDRESS


def _target_key(target: IngressRoute | AuthService) -> str:
    return target.target_key if isinstance(target, IngressRoute) else _destination(target).key


def _targets(site: IngressRoute) -> Iterable[IngressRoute | AuthService]:
    if site.port and not site.status:
        yield site
    if site.auth is not None:
        yield site.auth


def _rule_set(tables: Tables, site: IngressRoute, *, has_lua: bool) -> str:
    """Add a route's rules, such as redirects and authentication, to HAProxy's rule map and return their ID. Return "" if the
    route has no rules for the Lua script to apply.
    """
    lacks_backend = not all(_backend(tables, target) for target in _targets(site))
    auth_backend = f"{_backend(tables, site.auth)}||||{_target_key(site.auth)}" if site.auth is not None else ""
    text = encode_rules(site.rules, auth_backend) if site.rules is not None else ""
    if lacks_backend:
        failure = f"too many services have HTTP routes (the limit is {config.BACKENDS})"
    elif len(text) > MAX_RULES_BYTES:
        failure = _TOO_LONG
    else:
        failure = "route rules need an HAProxy that was built with Lua" if text and not has_lua else ""
    if _destination(site).compress and _backend(tables, site).startswith(config.BackendKind.PLAIN):
        tables.failures[f"served without compression, which is limited to {config.COMPRESSING_BACKENDS} services"].append(site)
    if failure:
        tables.failures[failure].append(site)
    if failure or site.status:
        text = encode_status(site.status or 503)
    elif site.is_https_only:  # without Lua, any rule answers 503
        text = ",".join(filter(None, (HTTPS_ONLY, text)))
    return _add_rules(tables, text)


def _add_rules(tables: Tables, text: str) -> str:
    if not text:
        return ""
    tables.maps[config.RULE_MAP][_digest(text)] = text
    return _digest(text)


def _add_routes(tables: Tables, sites: Sequence[IngressRoute], rule_sets: Mapping[str, str], guard: str) -> None:
    def entry_of(site: IngressRoute, rule_set: str) -> str:
        tables.route_names[route_id := _digest(site.name)] = site.name
        mode = f"{guard}{'r' if rule_set else ''}" or "-"
        target = _target_key(site)
        waits = tables.maps[config.TARGET_MAP].get(target) == config.WAITING
        backend = config.WAITING if waits else _backend(tables, site) or _NO_ROUTE
        if site.is_stopped and not site.servers:
            backend = config.MAINTENANCE
        return f"{backend}|{route_id}|{len(_path_of(site))}|{rule_set}|{target}|{mode}"

    detours: defaultdict[str, list[str]] = defaultdict(list)
    for site in sorted(sites, key=lambda site: -site.cell.step if site.cell else 0):
        if site.cell is not None and site.cell.step:
            detours[map_key(site)].append(encode_detour(entry_of(site, rule_sets[site.key]), site.cell.clients))
    last = (site for site in sites if site.cell is None or not site.cell.step)
    # If two paths differ only in case, the one with rules guards.
    for site in sorted(last, key=lambda site: site.has_rules or map_key(site) in detours):
        rule_set = rule_sets[site.key]
        if own := detours.get(map_key(site)):
            text = ",".join(filter(None, (*own, tables.maps[config.RULE_MAP].get(rule_set))))
            if len(text) > MAX_RULES_BYTES:
                tables.failures[_TOO_LONG].append(site)
                text = encode_status(503)
            rule_set = _add_rules(tables, text)
        entry = entry_of(site, rule_set)
        tables.maps[config.ROUTE_MAP] |= dict.fromkeys(_keys(site, _path_of(site)), entry)
        if guard or site.has_rules or site.host.startswith("*"):
            path = quote(unquote_to_bytes(re.sub(";[^/]*", "", _path_of(site))), safe=_SAFE_IN_PATH).lower()
            tables.maps[config.GUARD_MAP] |= dict.fromkeys(_keys(site, path), entry)


def _backend(tables: Tables, target: IngressRoute | AuthService) -> str:
    return tables.maps[config.BACKEND_MAP].get(_destination(target).key, "")


def _destination(target: IngressRoute | AuthService) -> Destination:
    if isinstance(target, AuthService):
        return Destination(target.service, target.port, _protocol(target))
    others = sorted({f"{one.listener.port}{_protocol(one.listener)}" for one in target.servers if one.listener})
    compress = target.rules is not None and target.rules.compress
    return Destination(target.service, target.port, _protocol(target), compress, tuple(others))


def _protocol(target: IngressRoute | AuthService | Listener) -> str:
    return "s" if target.https else "h" if not isinstance(target, AuthService) and target.http2 else ""


def servers_of(target: IngressRoute | AuthService, *, only_canaries: bool = False) -> dict[str, str]:
    """Return the addresses of the tasks behind a route by HAProxy server name: the task ID, the port and the protocol."""
    if isinstance(target, IngressRoute) and target.is_dashboard and not only_canaries:
        return {"dashboard.0": f"unix@/{config.DASHBOARD_SOCKET}"}
    tasks = (task for task in target.servers if task.is_canary or not only_canaries)
    return {_server_name(target, task): _server_address(target, task) for task in tasks}


def _server_name(target: IngressRoute | AuthService, task: RouteBackend) -> str:
    listener = task.listener or target
    return f"{task.task}.{listener.port}{_protocol(listener)}"


def _server_address(target: IngressRoute | AuthService, task: RouteBackend) -> str:
    host = f"[{task.address}]" if ":" in task.address else task.address
    return f"{host}:{(task.listener or target).port}"


def map_key(site: IngressRoute) -> str:
    """Return the key of a route in HAProxy's route map, in which a request is looked up as `HOST/PATH/?` by longest prefix."""
    return _keys(site, _path_of(site))[0]


def _path_of(site: IngressRoute) -> str:
    return site.path if site.cell is None else site.cell.prefix.removesuffix(EXACT_END)


def _keys(site: IngressRoute, path: str) -> list[str]:
    """Return the keys of a route in a map, for one spelling of its path."""
    if site.cell is not None:
        return [site.host + path + EXACT_END * site.cell.prefix.endswith(EXACT_END)]
    return [site.host + prefix for prefix in map_paths(path, site.match)]


def _is_root(site: IngressRoute) -> bool:
    return map_key(site) == f"{site.host}/"


def entry_has_rules(entry: str) -> bool:
    """Return True if an entry of the route map belongs to a route with rules."""
    return entry.endswith("r")


def is_word(text: str) -> bool:
    """Return True if `text` can be an argument of an HAProxy command and be read back from a map.

    HAProxy has no escape for a line ending, for the `#` that refers to a map entry, or for the `<<` that starts a payload.
    """
    is_syntax = " " in text or text.startswith("#") or text.endswith("<<")
    return text.isprintable() and not is_syntax and 0 < len(text.encode()) <= MAX_WORD_BYTES


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:20]
