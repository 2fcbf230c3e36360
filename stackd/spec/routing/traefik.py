"""Reads a service's Traefik labels into routers."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.base.numbers import INT64_MAX, whole_number
from stackd.spec.routing import values
from stackd.spec.routing.router import (
    Middleware,
    PathMatch,
    Router,
    Routing,
    Unsupported,
    is_router_label,
    is_secure_entry_point,
)
from stackd.spec.routing.rules import Rules
from stackd.spec.routing.traefik_middlewares import PREFIX, middlewares_in
from stackd.spec.routing.traefik_rule import Alternative, parse_rule
from stackd.spec.routing.traefik_v1 import frontends_in, is_v1_label
from stackd.spec.stack import Route
from stackd.spec.syntax.ports import LARGEST_PORT

ROUTER_LABEL = re.compile(r"traefik\.http\.routers\.([^.]+)\.(.+)", re.IGNORECASE)
_SERVICE = re.compile(r"traefik\.http\.services\.([^.]+)\.(.+)", re.IGNORECASE)
_HARMLESS = re.compile(r"traefik\.(enable|(docker|swarm)\.(network|lbswarm)|constraint.*|tags)")
_ROUTER_OPTIONS = re.compile(
    r"rule|rulesyntax|service|middlewares|priority|entrypoints|observability\..*|tls(\.certresolver|\.domains.*|\.options)?"
)
_SERVICE_OPTIONS = re.compile(
    r"loadbalancer\.(server\.(port|scheme|url)|passhostheader|serverstransport|healthcheck\..*|responseforwarding\..*)"
)
_BALANCING = re.compile(r"loadbalancer\.(sticky.*|strategy|server\.(weight|preservepath)|passivehealthcheck\..*)")
"""Options of a Traefik service that stackd ignores, and that refuse no request."""

_GENERAL_TLS_OPTIONS = re.compile(r"(default|modern|intermediate|tls-?opts|tls-?options|mintls1[23]|tls1[23])?(@\w+)?")
"""Usual names of TLS options that only choose versions and ciphers. Any other may require client certificates."""

_ROUTE_HINT = "use x-stackd: {route: 'HOST[/PATH]:PORT'}"
_DEFAULT_RULE_HINT = "add a rule with Host(`NAME`), or run `stackd cluster update --default-rule RULE` and change the service"
_TRUE = ("true", "t", "1")
_NO_BACKEND = "noop@internal"


class _Backend(NamedTuple):
    """The port (0 if unknown) and the scheme with which a Traefik service reaches its tasks."""

    port: int = 0
    scheme: str = "http"


def read_traefik(labels: Mapping[str, str]) -> Routing:
    """Return the routers and middlewares that a service's Traefik labels define. The labels of Traefik 1 count only if
    there is no router of a later version.
    """
    routers: dict[str, dict[str, str]] = {}
    services: dict[str, dict[str, str]] = {}
    chains: dict[str, str] = {}
    skipped, v1_labels, unknown = [], [], []
    for label, value in labels.items():
        name = label.lower()
        if match := ROUTER_LABEL.fullmatch(name):
            routers.setdefault(match[1], {})[match[2]] = value.strip()
        elif (match := _SERVICE.fullmatch(name)) and _SERVICE_OPTIONS.fullmatch(match[2]):
            services.setdefault(match[1], {})[match[2].removeprefix("loadbalancer.")] = value.strip()
        elif match and match[2].partition("[")[0] == "middlewares":
            chains[match[1]] = f"{chains.get(match[1], '')},{value}"
        elif is_v1_label(name):
            v1_labels.append(label)
        elif name.startswith("traefik.") and not name.startswith(PREFIX) and not _HARMLESS.fullmatch(name):
            skipped.append(Unsupported(f"the label {label} is ignored", _instead_of(name)))
            unknown += [label] if name.startswith("traefik.http.") and not (match and _BALANCING.fullmatch(match[2])) else []
    found = [
        router
        for name, options in routers.items()
        for router in _routers(f"traefik.http.routers.{name}", name, options, services, chains)
    ]
    middlewares = middlewares_in(labels)
    for frontend in frontends_in(labels) if not routers else ():
        found += _routers(frontend.label, frontend.label, frontend.router, {frontend.label: frontend.service}, {})
        middlewares |= middlewares_in(frontend.middlewares)
    if v1_labels and (routers or not found):
        hint = (
            "remove the Traefik 1 labels: the traefik.http.routers labels apply"
            if routers
            else "add traefik.frontend.rule=Host:NAME"
        )
        skipped.append(Unsupported(f"these labels of Traefik 1 are ignored: {', '.join(v1_labels)}", hint))
    if wants_default_router(labels):
        skipped.append(Unsupported("the labels enable Traefik, but define no router", _DEFAULT_RULE_HINT))
    if (refusal := _refusal_of_all(labels, unknown, routers)) is not None:
        found = [one._replace(of_service=one.of_service._replace(unenforced=refusal)) for one in found]
    return Routing(tuple(found), tuple(middlewares.items()), tuple(skipped))


def traefik_port_labels(labels: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield each label that gives a router its port, with that port as it is written.

    A router with middlewares may answer by itself, so its port is often a placeholder, and is left out.
    """
    routers: dict[str, dict[str, str]] = {}
    port_labels: dict[str, str] = {}
    for label, value in labels.items():
        if match := ROUTER_LABEL.fullmatch(label.lower()):
            routers.setdefault(match[1], {})[match[2]] = value.strip()
        elif (match := _SERVICE.fullmatch(label.lower())) and match[2] == "loadbalancer.server.port":
            port_labels[match[1]] = label
    for router, options in routers.items():
        service = _service_name(router, options.get("service", ""), port_labels)
        if service in port_labels and "rule" in options and "middlewares" not in options:
            yield port_labels[service], labels[port_labels[service]]


def wants_default_router(labels: Mapping[str, str]) -> bool:
    """Return True if labels ask for Traefik, but define neither a router nor only middlewares for other services."""
    names = [name.lower() for name in labels]
    if any(name.startswith(("traefik.http.routers.", "traefik.tcp.", "traefik.udp.")) or is_v1_label(name) for name in names):
        return False
    is_enabled = labels.get("traefik.enable", "").lower() in _TRUE or any(map(_SERVICE.fullmatch, names))
    return is_enabled and not any(name.startswith(PREFIX) for name in names)


def _refusal_of_all(
    labels: Mapping[str, str], unknown: list[str], routers: Mapping[str, Mapping[str, str]]
) -> Unsupported | None:
    """Return why Traefik would serve none of a service's routers, or might restrict them in a way that stackd can't read."""
    if any(name.lower() == "traefik.enable" and value.lower() not in _TRUE for name, value in labels.items()):
        return Unsupported("traefik.enable is not true", "set it to true or false")
    options = ((name, key) for name, options in routers.items() for key in options)
    unknown = unknown + [f"traefik.http.routers.{name}.{key}" for name, key in options if not _ROUTER_OPTIONS.fullmatch(key)]
    return Unsupported(f"unsupported labels: {', '.join(unknown)}", f"remove them, or {_ROUTE_HINT}") if unknown else None


def _names(text: str) -> tuple[str, ...]:
    return tuple(item.strip() for item in text.split(",") if item.strip())


def _instead_of(label: str) -> str:
    if label.startswith(("traefik.tcp.", "traefik.udp.")):
        return "publish the port under `ports`"
    return "keep sessions in a shared store, or run one replica" if ".sticky" in label else f"remove it, or {_ROUTE_HINT}"


def _routers(
    label: str, name: str, options: Mapping[str, str], services: Mapping[str, Mapping[str, str]], chains: Mapping[str, str]
) -> Iterator[Router]:
    """Yield a router for each alternative in the rule of one Traefik router, whose labels start with `label`."""
    rule = options.get("rule", "")
    backend, unusable = _Backend(), None
    try:
        alternatives = parse_rule(rule) if rule else [Alternative()]
    except StackdError as error:
        alternatives, unusable = [Alternative()], Unsupported(f"{label}.rule: {error.message}", _ROUTE_HINT)
    try:
        backend = _backend(name, options.get("service", ""), services)
    except StackdError as error:
        unusable = Unsupported(f"{label}: {error.message}", error.hint or _ROUTE_HINT)
    chain, of_service = (
        _names(options.get("middlewares", "")),
        _service_rules(name, options.get("service", ""), services, chains),
    )
    entry_points = frozenset(filter(None, re.split(r"[\s,]+", options.get("entrypoints", "").lower())))
    priority = options.get("priority", "")
    has_tls = options.get("tls", "").lower() != "false" and any(key.startswith("tls") for key in options)
    secure = {name for name in entry_points if is_secure_entry_point(name)}
    plain = {name for name in entry_points if name not in secure or re.search("[iu]nsecure", name)}
    declines_tls = options.get("tls", "").lower() == "false"
    if not is_router_label(label):  # Traefik 1 has only its entry points to say so
        declines_tls = bool(entry_points) and not secure
    for one in alternatives:
        is_text = bool(chain) and not one.path.endswith("/")  # as in Traefik, a rule for /admin also covers /admin.php
        yield Router(
            Route(host=one.host, path=values.path_prefix(one.path), port=backend.port, http2=backend.scheme == "h2c"),
            Middleware(Rules(allow=(one.clients,) if one.clients else ()), chain, problem=_option_problem(label, options)),
            match=PathMatch.EXACT if one.is_exact else PathMatch.TEXT if is_text else PathMatch.SEGMENTS,
            https=backend.scheme == "https",
            excluded=one.excluded,
            priority=(whole_number(priority.removeprefix("-"), most=INT64_MAX) or 0) * (-1 if priority[:1] == "-" else 1),
            rule_length=len(rule),
            entry_points=entry_points,
            terminates_tls=has_tls or bool(secure),
            has_plain_entry_point=not has_tls and bool(secure and plain),
            declines_tls=declines_tls,
            unusable=unusable or _rule_problem(label, one),
            label=label,
            paths=one.paths,
            clients=one.clients,
            has_host_pattern=not one.host and (not one.paths or any("host" in name.lower() for name in one.unsupported)),
            of_service=of_service,
            has_backend=options.get("service", "").lower() != _NO_BACKEND,
        )


def _rule_problem(label: str, alternative: Alternative) -> Unsupported | None:
    if alternative.unsupported:
        hint = f"match with Host, Path, PathPrefix and ClientIP only, or {_ROUTE_HINT}"
        if any(matcher.lower() == "hostregexp" for matcher in alternative.unsupported):
            hint = "list the host names in full with Host, or use x-stackd: {route: '*.DOMAIN:PORT'} for all subdomains"
        return Unsupported(f"{label}.rule uses {', '.join(dict.fromkeys(alternative.unsupported))}", hint)
    return None if alternative.host else Unsupported(f"{label}.rule names no host", _DEFAULT_RULE_HINT)


def _option_problem(label: str, options: Mapping[str, str]) -> Unsupported | None:
    if not _GENERAL_TLS_OPTIONS.fullmatch(options.get("tls.options", "").lower()):
        message = f"{label}.tls.options may require client certificates, which are not supported"
        return Unsupported(message, "remove the label if the options only choose TLS versions and ciphers")
    if not re.fullmatch(r"(-?[0-9]{1,18})?", options.get("priority", "")):
        return Unsupported(f"{label}.priority is not a number", "correct the value")
    unknown = [f"{label}.{key}" for key in options if not _ROUTER_OPTIONS.fullmatch(key)]
    return Unsupported(f"unsupported labels: {', '.join(unknown)}", f"remove them, or {_ROUTE_HINT}") if unknown else None


def _service_name(router: str, written: str, services: Collection[str]) -> str:
    return re.sub(r"@(docker|swarm)$", "", written.lower()) or (next(iter(services)) if len(services) == 1 else router)


def _service_rules(
    router: str, written: str, services: Mapping[str, Mapping[str, str]], chains: Mapping[str, str]
) -> Middleware:
    """Return the middlewares of a router's Traefik service, and its options that stackd ignores."""
    known = {*services, *chains}
    name = _service_name(router, written, services or chains)
    options, skipped = services.get(name, {}), []
    if options.get("passhostheader", "true").lower() not in _TRUE:
        skipped.append(Unsupported(f"passhostheader of {name} is ignored", "set Host with a headers middleware"))
    if any(key.startswith("healthcheck.") for key in options):
        skipped.append(Unsupported(f"the healthcheck labels of {name} are ignored", "give the service a `healthcheck` instead"))
    unclear = Unsupported(f"the router {router} names none of the Traefik services", "set the router's `service` label")
    is_unclear = len(known) > 1 and not written
    return Middleware(chain=_names(chains.get(name, "")), skipped=tuple(skipped), unenforced=unclear if is_unclear else None)


def _backend(router: str, written: str, services: Mapping[str, Mapping[str, str]]) -> _Backend:
    """Return the backend of the Traefik service that a router names (`written`), or of the only one. Raises StackdError."""
    name = _service_name(router, written, services)
    if name not in services:
        if name == _NO_BACKEND or (name == router and not services):
            return _Backend()
        if name.endswith("@internal"):
            raise StackdError("spec.route.bad", f"{name} exists only inside Traefik", hint="remove the router")
        hint = f"move the router's labels to the service that should get the requests, or {_ROUTE_HINT}"
        raise StackdError("spec.route.bad", f'the Traefik service "{name}" is not defined in these labels', hint=hint)
    options = services[name]
    if "server.port" not in options and "server.url" in options:
        url = values.url(options["server.url"].replace("h2c://", "http://"))
        if url.target != "/":
            raise StackdError("spec.route.bad", "server.url has a path", hint="use an addprefix middleware")
        return _Backend(url.port, options["server.url"].partition(":")[0])
    port = whole_number(options["server.port"], 1, LARGEST_PORT) if "server.port" in options else 0
    scheme = options.get("server.scheme", "http").lower()
    if port is None or scheme not in ("http", "https", "h2c"):
        hint = "set server.port to the port on which the service listens, and server.scheme to http, https or h2c"
        raise StackdError("spec.route.bad", f'the Traefik service "{name}" has an invalid port or scheme', hint=hint)
    return _Backend(port, scheme)
